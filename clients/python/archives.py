"""Build the wheel and the sdist, with only the standard library.

pip calls this through pyproject.toml (PEP 517). `python3 archives.py` writes both to dist/.
"""

import base64
import hashlib
import io
import re
import tarfile
import zipfile
from pathlib import Path

HERE = Path(__file__).resolve().parent
METADATA = (HERE / "METADATA").read_bytes() + b"\n" + (HERE / "README.md").read_bytes()
NAME = "onced-" + re.search(rb"^Version: (.+)$", METADATA, re.MULTILINE)[1].decode()
# In an sdist the license is beside this file, and in the repository at its root.
LICENSE = next(path for path in (HERE / "LICENSE", HERE.parent.parent / "LICENSE") if path.exists()).read_bytes()
PACKAGE = {f"onced/{path.name}": path.read_bytes() for path in sorted((HERE / "onced").iterdir()) if path.is_file()}
# The README and the pages that it leads to keep the paths that they have in the repository, so that their links work.
PAGES = ("clients/README.md", "clients/*/README.md", "client/README.md", "client/ledger.sql", "docs/*.md")
DOC = HERE / "onced/doc" if (HERE / "PKG-INFO").exists() else HERE.parent.parent  # only an sdist has PKG-INFO
PACKAGE |= {f"onced/doc/{path.relative_to(DOC).as_posix()}": path.read_bytes() for page in PAGES for path in sorted(DOC.glob(page))}


def build_wheel(directory, config_settings=None, metadata_directory=None):
    """Write the wheel, and return its name."""
    return _write_wheel(directory, PACKAGE)


def build_editable(directory, config_settings=None, metadata_directory=None):
    """Write a wheel for `pip install -e` (PEP 660), which makes Python import the package from here. Return its name."""
    return _write_wheel(directory, {"onced.pth": f"{HERE}\n".encode()})


def _write_wheel(directory, package):
    about = f"{NAME}.dist-info"
    files = {
        **package,
        f"{about}/LICENSE": LICENSE,
        f"{about}/METADATA": METADATA,
        f"{about}/WHEEL": b"Wheel-Version: 1.0\nGenerator: onced\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
    }
    record = "".join(f"{name},sha256={_digest(data)},{len(data)}\n" for name, data in files.items())
    files[f"{about}/RECORD"] = f"{record}{about}/RECORD,,\n".encode()
    wheel = f"{NAME}-py3-none-any.whl"
    with zipfile.ZipFile(Path(directory, wheel), "w", zipfile.ZIP_DEFLATED) as archive:
        for name, data in files.items():
            info = zipfile.ZipInfo(name)
            info.external_attr = 0o644 << 16
            archive.writestr(info, data, zipfile.ZIP_DEFLATED)
    return wheel


def build_sdist(directory, config_settings=None):
    """Write the sdist, and return its name."""
    own = {name: (HERE / name).read_bytes() for name in ("METADATA", "README.md", "archives.py", "pyproject.toml")}
    sdist = f"{NAME}.tar.gz"
    with tarfile.open(Path(directory, sdist), "w:gz", format=tarfile.PAX_FORMAT) as archive:
        for name, data in {"PKG-INFO": METADATA, "LICENSE": LICENSE, **own, **PACKAGE}.items():
            info = tarfile.TarInfo(f"{NAME}/{name}")
            info.size = len(data)
            archive.addfile(info, io.BytesIO(data))
    return sdist


def _digest(data):
    return base64.urlsafe_b64encode(hashlib.sha256(data).digest()).rstrip(b"=").decode()


if __name__ == "__main__":
    dist = HERE / "dist"
    dist.mkdir(exist_ok=True)
    for build in (build_sdist, build_wheel):
        print(dist / build(dist))
