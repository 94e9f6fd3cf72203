"""Interpreters that px starts do not import modules from the working directory."""

import shutil

import pytest

from rmb_peer.px.commands.dev import DemoCluster, _wait


@pytest.mark.slow
def test_a_package_in_the_working_directory_is_not_run(tmp_path, monkeypatch) -> None:
    """Neither when `px dev` starts a member, nor when a member restarts itself after its data was deleted."""
    (tmp_path / "rmb_peer").mkdir()
    (tmp_path / "rmb_peer/__init__.py").write_text("raise SystemExit('imported from the working directory')")
    monkeypatch.chdir(tmp_path)
    trial = DemoCluster(tmp_path)

    def is_up() -> bool:
        assert trial.processes["alpha"].poll() is None, (trial.folder / "alpha.log").read_text()
        return bool(trial.status("alpha"))

    try:
        trial.start("alpha")
        _wait(is_up, "alpha does not start")
        shutil.rmtree(trial.folder / "alpha.data")
        _wait(is_up, "alpha does not restart")
    finally:
        trial.end()
