"""`make gke` against a stand-in for Google, and against its pages. tests/kubernetes runs it on a cluster."""

from __future__ import annotations

import io
import os
import re
import shlex
import subprocess
import sys

import pytest

from tests.support.google_cloud import NUMBER, PROJECT, Google
from tools import conda, gke
from tools.version import ROOT


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    return tmp_path / "kbroker/gke/my-project-us-central1"


def deploy(google, options=""):
    google.calls.clear()
    gke.main(["--yes", *shlex.split(options)], google)
    return google


def refusal(google, options=""):
    """Return the message of a run that stops before it has done more than to enable the services."""
    with pytest.raises(SystemExit) as stopped:
        deploy(google, options)
    assert [] == [each for each in google.changes if "enable" not in each]
    return str(stopped.value)


def fail_at(google, word, options=""):
    google.fails = lambda command: word in command
    with pytest.raises(SystemExit, match="to continue"):
        deploy(google, options)
    google.fails = lambda command: False
    return google


def state(google):
    last = google.revisions[-1]
    return google.repositories, google.tags, google.clusters, google.addresses, last["status"], last["values"]


def test_a_run_leaves_private_files_and_only_prints_the_commands_that_delete(folder, capsys):
    folder.mkdir(parents=True)
    (folder / "tls.key").touch(mode=0o644)

    google = deploy(Google())

    modes = {path.name: path.stat().st_mode & 0o777 for path in folder.iterdir()}
    assert dict.fromkeys(("ca.crt", "tls.crt", "tls.key", "kcat.conf"), 0o600) == modes
    assert folder / "kubeconfig" == google.kubeconfig
    printed = capsys.readouterr().out
    assert "clusters delete kbroker --location us-central1-a --project my-project\n" in printed
    assert [] == [each for each in google.calls if {"delete", "uninstall", "set", "use-context"} & set(each)]


@pytest.mark.slow
@pytest.mark.parametrize("mode", ["--mode=autopilot", "--mode=standard"])
@pytest.mark.parametrize("is_installed", [False, True])
def test_each_failed_call_ends_the_run_and_the_next_run_completes_it(mode, is_installed):
    def project():
        return deploy(Google(), mode) if is_installed else Google()

    options = f"{mode} --allow=203.0.113.0/24"
    undisturbed = deploy(project(), options)
    for count in range(1, len(undisturbed.calls) + 1):
        google = project()
        google.fails = lambda _, google=google, count=count: len(google.calls) == count
        with pytest.raises(SystemExit, match="this command failed"):
            deploy(google, options)
        assert undisturbed.calls[:count] == google.calls

        google.fails = lambda _: False
        assert state(undisturbed) == state(deploy(google, options))


@pytest.mark.parametrize(
    "warning",
    ["The following zones did not respond", "Some requests did not succeed", "Failed to list repositories"],
)
def test_a_listing_that_only_warns_of_its_failure_does_not_count_as_absence(warning):
    google = Google()
    google.warning = f"WARNING: {warning}"

    assert warning in refusal(google)


@pytest.mark.parametrize("services", [[], gke.SERVICES])
def test_a_dry_run_shows_the_plan_and_changes_nothing(services, tmp_path, capsys):
    google = Google()
    google.services += services

    assert ([], []) == (deploy(google, "--dry-run").changes, list(tmp_path.iterdir()))
    assert re.search(
        "(?s)Project my-project.*clusters create .*111 to 138 US dollars", capsys.readouterr().out
    )


@pytest.mark.parametrize(
    "is_terminal, typed, message, changes",
    [
        (False, "y\n", "Add --yes", 0),
        (True, "\n", "cancelled", 0),
        (True, "", "Interrupted", 0),
        (True, "Y\nn\n", "cancelled", 1),
    ],
)
def test_nothing_runs_without_consent(is_terminal, typed, message, changes, monkeypatch):
    google, stdin = Google(), io.StringIO(typed)
    stdin.isatty = lambda: is_terminal
    monkeypatch.setattr(sys, "stdin", stdin)

    with pytest.raises(SystemExit, match=message):
        gke.main([], google)
    assert changes == len(google.changes)


@pytest.mark.parametrize("program", [*gke.TOOLS, "docker"])
def test_a_missing_program_is_named(program):
    google = Google()
    google.uninstalled.add(program)

    assert f"{program} is not installed" in refusal(google)


@pytest.mark.parametrize("missing, fix", [("account", "gcloud auth login"), ("project", "--project ID")])
def test_a_missing_login_or_project_is_named(missing, fix):
    google = Google()
    del google.core[missing]

    assert fix in refusal(google)


def test_an_existing_image_needs_neither_docker_nor_a_registry():
    google = Google()
    google.uninstalled.add("docker")

    deploy(google, "--image example.com:5000/kbroker:v1")

    assert [] == google.repositories
    assert {"repository": "example.com:5000/kbroker", "tag": "v1"} == google.revisions[0]["values"]["image"]


@pytest.mark.parametrize(
    "quota, free, needed, fits",
    [
        ("SSD_TOTAL_GB", 250, 420, "--mode standard --brokers 3 --disk-size 40Gi"),
        ("SSD_TOTAL_GB", 120, 420, "--mode standard --brokers 3 --disk-size 10Gi"),
        ("IN_USE_ADDRESSES", 4, 6, "--mode autopilot --brokers 1 --disk-size 40Gi"),
        ("STATIC_ADDRESSES", 1, 3, "--mode autopilot --brokers 1 --disk-size 40Gi"),
    ],
)
def test_a_shortage_names_its_quota_and_a_set_up_that_fits(quota, free, needed, fits):
    google = Google(**{quota: free})

    message = refusal(google, "--mode autopilot")

    assert (
        f"{quota} has {free} free, and {needed} are needed.\nThese options fit your quotas: {fits}\n"
        in message
    )
    assert "deployed" == deploy(google, fits).revisions[0]["status"]


def test_a_new_cluster_is_standard_and_fits_a_quota_of_250_gb(capsys):
    (cluster,) = deploy(Google(SSD_TOTAL_GB=250)).clusters

    assert ({}, 3) == (cluster["autopilot"], len(cluster["locations"]))
    assert "no room for a spare node" not in capsys.readouterr().out


@pytest.mark.parametrize("mode", ["autopilot", "standard"])
def test_an_existing_cluster_keeps_its_mode(mode):
    google = deploy(fail_at(Google(), "set-context", f"--mode {mode}"))

    assert any(f"helm/gke/{mode}.yaml" in each for each in google.changes)


@pytest.mark.parametrize("free, warns", [(519, True), (520, False)])
def test_lacking_room_for_a_spare_node_only_warns(free, warns, capsys):
    deploy(Google(SSD_TOTAL_GB=free), "--mode autopilot")

    assert warns == ("no room for a spare node" in capsys.readouterr().out)


@pytest.mark.parametrize(
    "options, warns", [("--mode autopilot", True), ("--mode autopilot --brokers 1", False), ("", False)]
)
def test_a_plan_that_relies_on_the_autoscaler_for_three_zones_warns(options, warns, capsys):
    deploy(Google(), f"--dry-run {options}")

    assert warns == ("does not promise that Autopilot adds nodes" in capsys.readouterr().out)


def test_a_second_run_needs_quota_only_for_what_is_missing():
    google = fail_at(Google(), "upgrade", "--mode standard")
    google.quotas = {"SSD_TOTAL_GB": 119, "IN_USE_ADDRESSES": 3, "STATIC_ADDRESSES": 0, "CPUS": 0}

    assert "too small: SSD_TOTAL_GB has 119 free, and 120 are needed.\nRequest" in refusal(google)


def test_an_installed_release_is_found_without_options_and_only_tested():
    google = deploy(
        Google(), "--region us-east1 --mode standard --brokers 1 --disk-size 20GB --allow 203.0.113.7"
    )
    google.quotas = dict.fromkeys(google.quotas, 0)

    assert "us-east1-b" == google.clusters[0]["location"]
    assert [["kubectl", "config"], ["helm", "test"]] == [each[:2] for each in deploy(google).changes]


@pytest.mark.parametrize(
    "change, page",
    [
        ("--brokers 6", "#size"),
        ("--disk-size 50", "#nodes-and-volumes"),
        ("--image other:v2", "#upgrades"),
        ("--mode autopilot", "#removing-everything"),
    ],
)
def test_another_set_up_than_the_installed_one_is_refused_with_its_page(change, page):
    assert refusal(deploy(Google()), change).endswith(page)


@pytest.mark.parametrize(
    "fields, message",
    [
        ({"app_version": "0.20.1"}, "version from 0.20.1"),
        ({"status": "pending-install"}, "delete secret sh.helm.release.v1.kbroker.v1"),
    ],
)
def test_a_release_of_another_version_or_a_locked_one_is_refused(fields, message):
    google = deploy(Google())
    google.revisions[0] |= fields

    assert message in refusal(google)


def test_a_release_that_demands_no_certificates_is_not_opened_to_more_networks():
    google = deploy(Google())
    google.revisions[0]["values"]["listeners"]["external"]["sslClientAuth"] = "none"

    assert "mutual TLS" in refusal(google, "--allow 0.0.0.0/0")


def test_a_failed_upgrade_by_hand_is_not_undone():
    google = fail_at(deploy(Google()), "upgrade", "--allow 203.0.113.0/24")
    google.revisions[-1]["values"]["replicaCount"] = 6

    assert "last upgrade failed" in refusal(google)


def test_three_brokers_are_refused_on_a_cluster_in_one_zone():
    google = fail_at(Google(), "set-context", "--mode standard --brokers 1")

    assert "Add --brokers 1" in refusal(google)


def test_a_cluster_that_is_being_created_is_waited_for_and_a_broken_one_is_refused(monkeypatch):
    google = fail_at(Google(), "set-context")
    (cluster,) = google.clusters
    cluster["status"] = "ERROR"
    assert "status ERROR" in refusal(google)

    cluster["status"] = "PROVISIONING"
    monkeypatch.setattr(gke, "POLL_S", 0)
    assert "still creating" in refusal(google)

    google.fails = lambda _: len(google.calls) > 10 and cluster.update(status="RUNNING")
    assert "deployed" == deploy(google).revisions[0]["status"]


@pytest.mark.parametrize(
    "typed",
    [
        "--project=My Project",
        "--region=us-central1-a",
        "--brokers=2",
        "--disk-size=5",
        "--disk-size=1.5T",
        "--allow=",
        "--allow=203.0.113.7/24",
        "--image=kbroker",
        "--image=a:1,replicaCount=2",
    ],
)
def test_a_wrong_option_is_named_before_any_call(typed, capsys):
    google = Google()
    refusal(google, shlex.quote(typed))

    assert [] == google.calls
    assert f"argument {typed.partition('=')[0]}:" in capsys.readouterr().err


@pytest.mark.slow
def test_after_ctrl_c_the_running_program_may_finish_and_no_package_is_needed(tmp_path):
    for name in gke.TOOLS:
        (tmp_path / name).write_text(
            f"#!/bin/sh\n/bin/sleep 0.3; kill -INT $PPID; /bin/sleep 1; : >{tmp_path}/finished\n"
        )
        (tmp_path / name).chmod(0o755)

    done = subprocess.run(
        [sys.executable, "-S", "-m", "tools.gke"],
        cwd=ROOT,
        env=os.environ | {"PATH": str(tmp_path)},
        capture_output=True,
        text=True,
        timeout=60,
    )

    assert done.stderr.startswith("\nInterrupted.")
    assert (tmp_path / "finished").exists()


@pytest.fixture
def homebrew(tmp_path, monkeypatch):
    """Mock programs in Homebrew's layout. Each prints its name and arguments, and gcloud prompts before deleting."""
    linked, sdk = tmp_path / "bin", tmp_path / "cloud sdk"
    for path in (sdk / "gcloud", sdk / "gke-gcloud-auth-plugin", sdk / "kubectl", linked / "helm"):
        path.parent.mkdir(exist_ok=True)
        path.write_text(
            f'#!/bin/sh\necho {path.name} "$@" $KUBECONFIG\nif [ "$3" = delete ]; then read answer; fi\nexit 0\n'
        )
        path.chmod(0o755)
    (linked / "gcloud").symlink_to(sdk / "gcloud")
    (linked / "env").symlink_to("/usr/bin/env")
    monkeypatch.setenv("PATH", str(linked))
    monkeypatch.delenv("KUBECONFIG", raising=False)


def test_components_next_to_the_real_gcloud_are_found_and_run(homebrew):
    assert [] == gke.missing_tools(gke.Programs(), may_build=True)
    assert gke.Programs().run(["kubectl", "version"]).startswith("kubectl version")


def test_the_removal_works_in_a_new_shell_and_deletes_the_claims_before_the_cluster(homebrew, folder, capsys):
    fail_at(Google(), "get-credentials")
    _, block, advice = (
        capsys.readouterr().out.partition("Google bills")[2].replace(":\n", "\n\n", 1).split("\n\n")
    )

    calls = subprocess.check_output(["/bin/bash", "-e"], input=block, text=True, timeout=60).splitlines()

    assert [
        "gcloud container clusters get-credentials kbroker",
        "helm uninstall kbroker",
        "kubectl delete namespace kbroker",
        "kubectl wait persistentvolumes",
        "gcloud container clusters delete kbroker",
        "gcloud compute addresses delete kbroker-0 kbroker-1 kbroker-2",
        "gcloud artifacts repositories delete kbroker",
        "gcloud compute disks list",
    ] == [call.partition(" --")[0] for call in calls]
    assert all(call.endswith(str(folder / "kubeconfig")) for call in calls[:4])
    assert advice.endswith("gcloud compute disks delete NAME --zone ZONE --project my-project\n")


@pytest.mark.parametrize("options, is_listed", [("", True), ("--image other:v1", False)])
def test_docker_is_listed_with_other_missing_tools_unless_an_image_is_given(options, is_listed):
    google = Google()
    google.uninstalled |= {"helm", "docker"}

    assert is_listed == ("docker is not installed" in refusal(google, options))


def test_docker_is_not_required_once_the_image_is_pushed():
    google = fail_at(Google(), "upgrade")
    google.uninstalled.add("docker")

    assert "deployed" == deploy(google).revisions[-1]["status"]


def test_a_dry_run_without_gcloud_shows_the_plan_for_an_empty_project(capsys):
    google = Google()
    google.uninstalled.add("gcloud")

    assert "gcloud is not installed" in refusal(google, "--dry-run --brokers 1")
    assert [] == google.calls
    assert re.search("(?s)clusters create .*49 to 76 US dollars.*empty project", capsys.readouterr().out)


@pytest.mark.parametrize("free, warnings", [(210, ["may need"]), (250, ["adds"]), (270, [])])
def test_too_little_quota_for_the_possible_extra_node_only_warns(free, warnings, capsys):
    assert "deployed" == deploy(Google(SSD_TOTAL_GB=free)).revisions[0]["status"]
    assert warnings == re.findall("Warning: .*GKE (.*) an extra node", capsys.readouterr().out)


def test_a_failed_cluster_creation_suggests_another_region():
    google = Google()
    google.fails = lambda command: "--machine-type" in command

    with pytest.raises(SystemExit, match=r"GCE_STOCKOUT.*--region"):
        deploy(google)


@pytest.mark.parametrize("status, suggests_deletion", [("ERROR", True), ("DEGRADED", False)])
def test_deletion_is_suggested_only_for_a_failed_cluster(status, suggests_deletion):
    google = fail_at(Google(), "set-context")
    google.clusters[0]["status"] = status

    deletion = "clusters delete kbroker --location us-central1-a --project my-project"
    assert suggests_deletion == refusal(google).endswith(deletion)


@pytest.mark.parametrize("policy", [{}, {"allowExternal": True}, {"allowExternal": None}, {"enabled": False}])
def test_an_installed_release_that_is_open_to_the_vpc_causes_a_warning(policy, capsys):
    google = deploy(Google())
    google.revisions[0]["values"]["networkPolicy"] |= policy

    deploy(google)

    assert bool(policy) == ("from the whole VPC" in capsys.readouterr().out)


def test_the_last_message_explains_what_access_from_this_machine_needs(capsys):
    google = Google()
    google.uninstalled.add("kcat")

    deploy(google, "--allow 203.0.113.0/24")

    assert re.search("not been tested.\n.*--allow.*\nkcat is not installed", capsys.readouterr().out)


RECORDERS = f"""
record() {{ printf '%s ' "$@"; echo; }}
docker() {{ record docker "$@"; }}; kubectl() {{ record kubectl "$@"; }}; helm() {{ record helm "$@"; }}
gcloud() {{
  case "$*" in
    "projects describe"*) echo {NUMBER} ;;
    "compute addresses describe"*) echo 10.203.0.$((201 + ${{4#kbroker-}})) ;;
    *) record gcloud "$@" ;;
  esac
}}
"""


@pytest.mark.parametrize("mode, other", [("autopilot", "standard"), ("standard", "autopilot")])
def test_the_steps_by_hand_are_those_of_the_script(mode, other):
    blocks = re.findall(r"(?s)```console\n(.*?)```", (ROOT / "docs/reference/gke.md").read_text())
    script = re.sub(r"(?m)^\$ ", "", "".join(each for each in blocks if f"MODE={other}" not in each))
    by_hand = subprocess.check_output(["sh", "-ec", RECORDERS + script], text=True, timeout=60)

    google = deploy(Google(), f"--mode {mode}")

    steps = [" ".join(each) for each in google.calls if each in google.changes or "get-credentials" in each]
    assert [re.sub(" --(project|kube-context) .*", "", each) for each in steps] == by_hand.split(" \n")[:-1]


def test_the_page_has_the_quotas_and_costs_of_the_script():
    page = (ROOT / "helm/gke/README.md").read_text()
    rows = re.findall(r"`--mode (\w+) --brokers (\d)`.*? \| (\d+) \| (\d+) \| (\d+(?: to \d+)?) \|", page)

    assert 4 == len(rows)
    for mode, brokers, *figures in rows:
        setup = gke.Setup(PROJECT, mode=mode, brokers=int(brokers))
        needs = gke.needs(setup, gke.Found(NUMBER, []))
        assert [str(needs["SSD_TOTAL_GB"]), str(needs["IN_USE_ADDRESSES"]), gke.dollars(setup)] == figures


@pytest.mark.long
@pytest.mark.timeout(1500)
@pytest.mark.skipif(sys.platform != "linux" or os.geteuid() != 0, reason="needs a network namespace")
def test_the_real_gcloud_accepts_each_command_line_and_stops_at_the_login(tmp_path):
    variables = {
        "PATH": f"{conda.install('google-cloud-sdk')}:{os.defpath}",
        "HOME": str(tmp_path),
        "CLOUDSDK_CORE_CHECK_GCE_METADATA": "false",
        "CLOUDSDK_CORE_DISABLE_USAGE_REPORTING": "true",
        "CLOUDSDK_COMPONENT_MANAGER_DISABLE_UPDATE_CHECK": "true",
    }

    def complaint(*command):
        isolated = ["unshare", "--net", *command, *["--quiet"] * ("--quiet" not in command)]
        done = subprocess.run(isolated, env=variables, capture_output=True, text=True, timeout=120)
        # The listing of repositories crashes on the missing login, and names only its exception.
        lacks_login = re.search("active account selected|NoActiveAccountException", done.stderr)
        return done.stderr if done.returncode and not lacks_login else ""

    commands = [
        *deploy(Google(), "--mode autopilot").calls,
        *deploy(Google(), "--mode standard").calls,
        *deploy(deploy(Google(), "--mode autopilot")).calls,
        *gke.removal(Google(), gke.Setup(PROJECT, location="us-central1")),
    ]
    lines = {tuple(each) for each in commands if each[0] == "gcloud"}

    assert "unrecognized arguments" in complaint("gcloud", "container", "clusters", "list", "--no-such-flag")
    assert {} == {line: text for line in lines if (text := complaint(*line))}
