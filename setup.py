"""Adds the compiled part and the manual pages. Everything else about the package is in pyproject.toml."""

import re
from hashlib import sha256
from pathlib import Path

from setuptools import Distribution, Extension, setup

ROOT = Path(__file__).resolve().parent
# docs/reference/commands.md has each command's help text. It is committed, because a build cannot import the commands.
SECTION = re.compile(r"^#+ `(caretrace[^`]*)`\n\n```text\n(.*?)\n```$", re.MULTILINE | re.DOTALL)
# It explains the common options once, and a command's section only names them.
COMMON_OPTIONS = re.compile(r"^## Common options\n.*?```text\n(.*?)```", re.MULTILINE | re.DOTALL)


def compiled_part() -> Extension:
    """Return the hot loops of the state and its trees. If they cannot be built, CareTrace uses its Python for them."""
    source = "caretrace/merkle/compiled.c"
    stamp = sha256((ROOT / source).read_bytes()).hexdigest()[:16]
    return Extension("caretrace.merkle.compiled", [source], define_macros=[("SOURCE", f'"{stamp}"')], optional=True)


def manual_pages() -> dict[str, str]:
    """Return a manual page for each command, by its file name."""
    reference = (ROOT / "docs" / "reference" / "commands.md").read_text("utf-8")
    common = {line.split()[0]: line for line in COMMON_OPTIONS.findall(reference)[0].splitlines()}

    def explained(names: re.Match[str]) -> str:
        return "\n".join(common[name] for name in names[1].split())

    commands = SECTION.findall(re.sub(r"(?m)^  Common: (.*)", explained, reference))
    return {f"{command.replace(' ', '-')}.1": manual_page(command, text) for command, text in commands}


def manual_page(command: str, text: str) -> str:
    """Write the help text of a command in the language of man(1)."""
    name = command.replace(" ", "-")
    paragraphs = [" ".join(part.split()) for part in text.split("\n\n")]
    summary = re.split(r"(?<=\.) |\.$", paragraphs[1])[0].removesuffix(".")
    more = "" if command == "caretrace" else "\n.SH SEE ALSO\n.BR caretrace (1)"
    # A line that begins with a point or an apostrophe would be a request to the formatter.
    lines = "\n".join(f"\\&{line}" if line.startswith((".", "'")) else line for line in escaped(text).splitlines())
    head = f'.TH "{name.upper()}" 1 "" CareTrace\n.SH NAME\n{name} \\- {escaped(summary)}'
    return f"{head}\n.SH USE\n.nf\n{lines}\n.fi{more}\n"


def escaped(text: str) -> str:
    """Write a text so that man(1) shows its backslashes and its hyphens as they are."""
    return text.replace("\\", "\\e").replace("-", "\\-")


class InstallDataAndManualPages(Distribution().get_command_class("install_data")):
    """Puts the manual pages where man(1), pipx and uv look for those of an environment."""

    def run(self) -> None:
        """Install the files of pyproject.toml, then the pages."""
        super().run()
        folder = Path(self.install_dir) / "share" / "man" / "man1"
        folder.mkdir(parents=True, exist_ok=True)
        for name, page in manual_pages().items():
            (folder / name).write_text(page, "utf-8")
            self.outfiles.append(str(folder / name))


if __name__ == "__main__":
    setup(ext_modules=[compiled_part()], cmdclass={"install_data": InstallDataAndManualPages})
