/** The Identity service, which the node plugin and the controller both serve. */
import { VERSION } from "#common/version.ts";
import { Expansion, Identity, PluginService } from "./csi_pb.ts";
import { type Route, routesOf } from "./server.ts";

/** The driver's name is stored in every PersistentVolume, so it cannot change. */
export const DRIVER_NAME = "kiseki.csi";

export function identityRoutes(isReady: () => boolean = () => true): Route[] {
  return routesOf(Identity, {
    getPluginInfo: () => ({ name: DRIVER_NAME, vendorVersion: VERSION }),
    // These describe the whole driver, whichever part responds.
    getPluginCapabilities: () => ({
      capabilities: [{ service: { type: PluginService.CONTROLLER } }, { volumeExpansion: { type: Expansion.ONLINE } }],
    }),
    probe: () => ({ ready: { value: isReady() } }),
  });
}
