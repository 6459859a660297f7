"""The folder deploy/."""

from tests.support.proving import ROOT

DEPLOY = ROOT / "deploy"
