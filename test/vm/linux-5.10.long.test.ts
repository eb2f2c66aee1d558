import { testKernel } from "./kernel-matrix.ts";

testKernel("5.10");
