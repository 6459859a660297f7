"""Builds the node's two images without a registry, and loads them into its containerd."""

import re
import shutil
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.deploy.manifests import DEPLOY
from tests.kubernetes.sandbox import LIB, Sandbox
from tests.support.proving import ROOT

USR = ROOT / ".kubernetes/usr"
REGISTRY = "localhost"
PROGRAMS_IMAGE = f"{REGISTRY}/programs:test"
"""Has Centrifugo, Redis and CoreDNS. Without a command it waits, as the first container of a pod must."""

(_TAG,) = re.findall(r"image: .*:(.*)", (DEPLOY / "kubernetes/agent/deployment.yaml").read_text())
CANARY_IMAGE = f"{REGISTRY}/canary:{_TAG}"

PROGRAMS = """
FROM scratch
COPY . /
ENTRYPOINT ["/catatonit", "-P"]
"""
BASE = """
FROM scratch
ADD base.tar /
ENV PATH=/usr/local/bin:/usr/bin PIP_NO_INDEX=1 PIP_FIND_LINKS=/wheels
"""
BUILDAH = ("buildah", f"--root={LIB}/buildah", "--runroot=/run/buildah", "--storage-driver=overlay")
POLICY = f"--signature-policy={LIB}/settings/policy.json"


def load_programs(sandbox: Sandbox) -> None:
    redis = Path(shutil.which("redis-server"))
    programs = [USR / "bin/catatonit", USR / "bin/coredns", ROOT / ".servers/bin/centrifugo", redis]
    with TemporaryDirectory() as folder:
        context = Path(folder)
        for program in programs:
            shutil.copy(program, context)
            # ldd fails for a program that needs no library.
            needed = subprocess.run(["ldd", program], capture_output=True, text=True).stdout
            for library in re.findall(r"(/\S+) \(0x", needed):
                copy = context / library.removeprefix("/")
                copy.parent.mkdir(parents=True, exist_ok=True)
                shutil.copy(library, copy)
        (context / "etc").mkdir()
        shutil.copy("/etc/ld.so.cache", context / "etc")  # some libraries may be in other folders than usual
        (context / "Containerfile").write_text(PROGRAMS)
        _build(sandbox, PROGRAMS_IMAGE, sandbox.hand_over(context, "programs"))
    _load(sandbox, PROGRAMS_IMAGE)


def load_canary(sandbox: Sandbox) -> None:
    """Build the unchanged Containerfile from this tree, on the base that `tools/image_base.py` has made."""
    base = sandbox.hand_over(ROOT / ".image", "base")
    (sandbox.lib / "base/Containerfile").write_text(BASE)
    (sandbox.lib / "base/Containerfile").chmod(0o644)
    _build(sandbox, "base", base)
    with TemporaryDirectory() as folder:
        shutil.copytree(DEPLOY, Path(folder, "deploy"))
        wheel = [sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", Path(folder, "dist")]
        subprocess.run(wheel, cwd=ROOT, check=True, capture_output=True)
        context = sandbox.hand_over(Path(folder), "canary")
    offline = ["--from=base", f"--volume={base}/wheels:/wheels:ro"]
    _build(sandbox, CANARY_IMAGE, context, f"--file={context}/deploy/container/Containerfile", *offline)
    _load(sandbox, CANARY_IMAGE)


def _build(sandbox: Sandbox, image: str, context: Path, *options: str) -> None:
    # A step that fails must leave no mount in the node.
    build = [*BUILDAH, "build", POLICY, "--isolation=chroot", "--pull-never", f"--tag={image}"]
    sandbox.run("unshare", "--mount", *build, *options, context)


def _load(sandbox: Sandbox, image: str) -> None:
    archive = LIB / "tmp/image.tar"
    push = [*BUILDAH, "push", POLICY, "--disable-compression", image, f"oci-archive:{archive}:{image}"]
    sandbox.run("unshare", "--mount", *push)
    sandbox.run("ctr", "--namespace=k8s.io", "images", "import", archive)
    sandbox.run("rm", archive)
