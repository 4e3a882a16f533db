"""Adds the README and the pages that it leads to. They keep their paths in the repository, so that their links work."""

from pathlib import Path

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

PAGES = ("clients/README.md", "clients/*/README.md", "client/README.md", "client/ledger.sql", "docs/*.md")


class Manual(BuildHookInterface):
    def initialize(self, version, build_data):
        here = Path(self.root).resolve()
        if version == "editable" or (here / "PKG-INFO").exists():  # an sdist has the pages already
            return
        repository = here.parent.parent
        for pattern in PAGES:
            for page in sorted(repository.glob(pattern)):
                build_data["force_include"][str(page)] = f"onced/doc/{page.relative_to(repository).as_posix()}"
