# Spack: installs a binary that was built by scripts/build, which runs from any folder. Put this file as REPO/packages/kiseki/package.py.
#   spack install kiseki    with KISEKI_BINARY=/path/to/dist/kiseki in the environment
# Not tried with Spack: it is only known to be Python.
import os

from spack.package import *


class Kiseki(Package):
    """An encrypted, distributed filesystem in one binary."""

    homepage = "https://example.invalid/kiseki"
    has_code = False

    version("0.6.0")

    # For users who are not root.
    depends_on("libfuse@3:", type="run")

    def install(self, spec, prefix):
        mkdirp(prefix.bin, prefix.share.man.man1)
        install(os.environ["KISEKI_BINARY"], prefix.bin.kiseki)
        set_executable(prefix.bin.kiseki)
        Executable(prefix.bin.kiseki)("man", "--out", prefix.share.man.man1)
