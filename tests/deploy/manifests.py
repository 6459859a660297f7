"""The folder deploy/."""

from tests.proving import ROOT

DEPLOY = ROOT / "deploy"
