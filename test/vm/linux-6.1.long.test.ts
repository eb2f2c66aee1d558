import { testKernel } from "./kernel-matrix.ts";

testKernel("6.1");
