#!/usr/bin/env python3
"""Install what the Kubernetes node of `tests/kubernetes` needs. Needs root, and `micromamba` for conda-forge.

The node's programs go into `.kubernetes/usr`, which the node lays over its own `/usr`. So Debian's
containerd is only unpacked, and starts no service on this machine.
"""

import shutil
import sys
import tempfile
from pathlib import Path

import helm
from image_base import install_base
from installing import DebianPackage, check_disk, report, run, unpack_packages
from servers import CENTRIFUGO, REDIS

CONDA_PACKAGES = (
    *(f"kubernetes-{part}=1.34.3" for part in ("server", "node", "client")),
    "etcd=3.4.16",
    "coredns=1.8.4",
    "traefik=3.7.1",
)
CONDA_PROGRAMS = (
    *(f"kube-{part}" for part in ("apiserver", "controller-manager", "scheduler", "proxy")),
    *("kubelet", "kubectl", "etcd", "coredns", "traefik"),
)
UNPACKED = (
    *("containerd", "containernetworking-plugins", "catatonit"),
    *("crun", "libyajl2"),
    *("buildah", "libgpgme11", "libassuan0"),
)
OF_SYSTEM = (
    DebianPackage("iproute2", provides="ip"),
    DebianPackage("nftables", provides="/usr/sbin/nft"),
    DebianPackage("libdevmapper1.02.1", provides="/usr/lib/*/libdevmapper.so.1.02.1"),  # for buildah
    REDIS,
)
DISK_FREE_GB_MIN = 4  # the programs take 1 GB, and a running node 2.5 GB more
PLACE = Path(__file__).resolve().parent.parent / ".kubernetes"
USR = PLACE / "usr"

ALTERNATIVES = f"""Ways to get the programs of conda-forge:
  micromamba  https://mamba.readthedocs.io/en/latest/installation/micromamba-installation.html
  download    https://kubernetes.io/releases/download/ , https://github.com/etcd-io/etcd/releases ,
              https://github.com/coredns/coredns/releases , https://github.com/traefik/traefik/releases
              and https://helm.sh/docs/intro/install/ . Put helm on PATH.
              Put {", ".join(CONDA_PROGRAMS)} into {USR / "bin"}
Then run this again."""


def install() -> None:
    """Install what is missing. Raises InstallError."""
    if not (USR / "bin/containerd").exists():
        check_disk(PLACE.parent, DISK_FREE_GB_MIN)
        _unpack_debian_packages()
    if not all((USR / "bin" / program).exists() for program in CONDA_PROGRAMS):
        _install_conda_programs()
    for package in OF_SYSTEM:
        package.install()
    helm.install()
    install_base()
    CENTRIFUGO.install()


def _unpack_debian_packages() -> None:
    PLACE.mkdir(exist_ok=True)
    # An interrupted installation must not leave files that look complete.
    with tempfile.TemporaryDirectory(dir=PLACE) as folder:
        unpacked = unpack_packages(UNPACKED, Path(folder)) / "usr"
        shutil.rmtree(USR, ignore_errors=True)
        unpacked.replace(USR)


def _install_conda_programs() -> None:
    with tempfile.TemporaryDirectory(dir=PLACE) as folder:
        prefix = Path(folder) / "all"
        run(["micromamba", "create", "-y", "-q", "-p", prefix, "-c", "conda-forge", *CONDA_PACKAGES])
        for program in CONDA_PROGRAMS:
            (prefix / "bin" / program).replace(USR / "bin" / program)


if __name__ == "__main__":
    sys.exit(report("kubernetes", install, ALTERNATIVES))
