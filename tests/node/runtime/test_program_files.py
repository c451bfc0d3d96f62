import os
import shutil

import pytest

from node.runtime.program_files import ProgramFiles


def point_at_another_release(folder):
    other = folder.with_name("other")
    shutil.copytree(folder, other, copy_function=shutil.copyfile)
    os.utime(other / "node" / "converter.py", (1, 1))
    folder.unlink()
    folder.symlink_to(other)


def compile_a_module(folder):
    (folder / "node" / "__pycache__").mkdir()
    (folder / "node" / "__pycache__" / "converter.pyc").touch()


@pytest.mark.parametrize(
    ("change", "codes"),
    [
        pytest.param(
            lambda folder: (folder / "node" / "converter.py").write_text("new"), ["program_replaced"], id="pip"
        ),
        pytest.param(lambda folder: (folder / "node" / "added.py").touch(), ["program_replaced"], id="a new module"),
        pytest.param(lambda folder: folder.unlink(), ["program_replaced"], id="uninstalled"),
        pytest.param(point_at_another_release, ["program_replaced"], id="a link"),
        pytest.param(compile_a_module, [], id="Python's own cache"),
        pytest.param(lambda folder: (folder / "six.py").touch(), [], id="another package"),
    ],
)
def test_a_program_whose_modules_have_changed_asks_for_a_restart(tmp_path, change, codes):
    (tmp_path / "release" / "node").mkdir(parents=True)
    (tmp_path / "release" / "node" / "converter.py").write_text("earlier")
    (folder := tmp_path / "installed").symlink_to(tmp_path / "release")
    program = ProgramFiles(folder)

    change(folder)

    assert [each.code for each in program.check()] == codes
