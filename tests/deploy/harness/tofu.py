"""Runs OpenTofu on a copy of a module in `deploy/terraform`, with its provider from a filesystem mirror."""

import json
import shutil
import subprocess
from collections.abc import Mapping
from pathlib import Path

from harness import DEPLOY, tools
from harness.process import Arg, run

OPENTOFU = "opentofu=1.11.5"
PROVIDERS = {
    "aws": "terraform-provider-aws=6.46.0",
    "azure": "terraform-provider-azurerm=4.74.0",
    "gcp": "terraform-provider-google=7.33.0",
}


class Module:
    """An initialized module. `cloud` is a key of `PROVIDERS`."""

    def __init__(self, cloud: str, work: Path) -> None:
        ignore = shutil.ignore_patterns(".terraform*", "*.tfstate*", "*.tfvars")
        shutil.copytree(DEPLOY / "terraform", work / "terraform", symlinks=True, ignore=ignore)
        self.directory = work / "terraform" / cloud
        # conda-forge files the providers under Terraform's registry, and OpenTofu looks under its own.
        [provider] = tools.prefix(PROVIDERS[cloud]).glob("plugins/*/hashicorp/*/*/*/terraform-provider-*")
        link = work.joinpath("mirror/registry.opentofu.org", *provider.parts[-5:-1])
        link.parent.mkdir(parents=True)
        link.symlink_to(provider.parent)
        config = work / "tofurc"
        config.write_text(f'provider_installation {{\n  filesystem_mirror {{\n    path = "{work}/mirror"\n  }}\n}}\n')
        self._env = {"TF_CLI_CONFIG_FILE": str(config), "CHECKPOINT_DISABLE": "1", "AWS_EC2_METADATA_DISABLED": "true"}
        self.tofu("init", "-backend=false")

    def tofu(self, command: str, *args: Arg, check: bool = True) -> subprocess.CompletedProcess[str]:
        return run("tofu", command, "-no-color", *args, cwd=self.directory, env=self._env, check=check, timeout=900)

    def test(self, directory: str = "tests") -> list[dict[str, str]]:
        """Runs `tofu test`, and returns the outputs of each run that applied the module."""
        result = self.tofu("test", f"-test-directory={directory}", "-json", "-verbose", check=False)
        events = [json.loads(line) for line in result.stdout.splitlines()]
        problems = [json.dumps(event["diagnostic"], indent=2) for event in events if event["type"] == "diagnostic"]
        assert result.returncode == 0 and not problems, "\n".join([*problems, result.stderr])
        states = [event["test_state"]["values"] for event in events if event["type"] == "test_state"]
        return [{name: output["value"] for name, output in state["outputs"].items()} for state in states]

    def outputs(self, *variables: Mapping[str, object]) -> list[dict[str, str]]:
        """Applies the module once per set of variables, with the mock provider and defaults of its own tests."""
        text = (self.directory / "tests/module.tftest.hcl").read_text().partition('\nrun "')[0]
        for index, values in enumerate(variables):
            lines = "".join(f"{name} = {json.dumps(value)}\n" for name, value in values.items())
            text += f'run "render{index}" {{\nvariables {{\n{lines.replace("${", "$${")}}}\n}}\n'
        (self.directory / "render").mkdir(exist_ok=True)
        (self.directory / "render/render.tftest.hcl").write_text(text)
        return self.test("render")
