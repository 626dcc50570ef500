"""The chart's values, and the files that are generated from it. No cluster is needed."""

import pytest
import yaml
from click.testing import CliRunner

from cluster.commands.operations.size import size
from cluster.sizing.estimate import Workload, size_of
from cluster.sizing.unit_costs import measured_costs
from tests.integration.kubernetes.manifests import generated_files, needs, template
from tests.unit.documents import ROOT

pytestmark = needs("helm")
WITHOUT_TLS = ("--set", "region=eu,image=tallyring")
REQUIRED = (*WITHOUT_TLS, "--set", "tls.secret=tallyring-tls")


def rendered(values):
    result = template(*REQUIRED, values=values)
    assert result.returncode == 0, result.stderr
    documents = filter(None, yaml.safe_load_all(result.stdout))
    return {(each["kind"], each["metadata"]["name"]): each for each in documents}


def volume_bytes(stateful_set):
    (claim,) = stateful_set["spec"]["volumeClaimTemplates"]
    return int(claim["spec"]["resources"]["requests"]["storage"].removesuffix("Gi")) * 2**30


def test_generated_files_are_current():
    folder = ROOT / "deploy/kubernetes"
    stored = {str(file.relative_to(folder)): file.read_text() for file in folder.rglob("*.yaml")}
    assert stored == generated_files(), "run: make kubernetes"


@pytest.mark.parametrize("players", [1_000, 5_000_000, 25_000_000])
def test_sized_values_run_each_shard_once_with_enough_disk(players):
    estimate = size_of(Workload(players, details=True), measured_costs())
    objects = rendered(CliRunner().invoke(size, f"--players {players} --helm").output)
    groups = [each for (kind, _), each in objects.items() if kind == "StatefulSet"]
    shards = []
    for group in groups:
        (container,) = group["spec"]["template"]["spec"]["containers"]
        variables = {entry["name"]: entry.get("value") for entry in container["env"]}
        run = variables.get("TALLYRING_AGENT_RUN")
        shards += map(int, run.split(",")) if run else range(estimate.shards)
        budget = objects["PodDisruptionBudget", group["metadata"]["name"]]
        assert budget["spec"]["selector"] == group["spec"]["selector"]
        assert volume_bytes(group) > estimate.other_disk_bytes
    assert sorted(shards) == [*range(estimate.shards)]
    assert volume_bytes(groups[0]) > estimate.shard_0_disk_bytes
    assert objects["ConfigMap", "tallyring"]["data"]["TALLYRING_REDIS_DETAILS"] == "true"
    has_readers = ("HorizontalPodAutoscaler", "tallyring-readers") in objects
    assert (("Service", "tallyring-receivers") in objects) == bool(estimate.receiver_processes)
    assert has_readers == bool(estimate.reader_processes)
    assert (("Deployment", "tallyring-valkey") in objects) == (estimate.redis_servers == 1)


def test_receivers_are_a_fixed_number_of_readers_with_their_own_service():
    objects = rendered("{shards: 4, receivers: 3, readers: {enabled: true}}")
    for kind in ("Service", "PodDisruptionBudget", "Deployment"):
        readers = yaml.safe_dump(objects[kind, "tallyring-readers"])
        receivers = readers.replace("-readers", "-receivers")
        expected = yaml.safe_load(receivers.replace("/readyz", "/readyz?for=writes"))
        expected["spec"] |= {"replicas": 3} if kind == "Deployment" else {}
        assert objects[kind, "tallyring-receivers"] == expected
    assert ("HorizontalPodAutoscaler", "tallyring-receivers") not in objects
    assert ("Service", "tallyring-receivers") not in rendered("shards: 4")


def test_default_volume_holds_a_million_players():
    estimate = size_of(Workload(1_000_000), measured_costs())
    assert volume_bytes(rendered("")["StatefulSet", "tallyring"]) > estimate.disk_bytes


def test_replicas_are_in_different_zones_by_default():
    spec = rendered("{shards: 2, agents: {groups: 2}}")["StatefulSet", "tallyring-g1"]["spec"]
    constraints = spec["template"]["spec"]["topologySpreadConstraints"]
    (zones,) = (each for each in constraints if each["whenUnsatisfiable"] == "DoNotSchedule")
    assert (spec["replicas"], zones["topologyKey"]) == (2, "topology.kubernetes.io/zone")
    assert zones["labelSelector"] == spec["selector"]


def test_other_seeds_and_a_service_account_reach_the_agents():
    objects = rendered("{seeds: ['https://ap.example.com:7401'], backup: {serviceAccount: s3}}")
    own = [f"https://tallyring-{number}.tallyring-peers.default.svc:7401" for number in (0, 1)]
    seeds = objects["ConfigMap", "tallyring"]["data"]["TALLYRING_RING_SEEDS"]
    assert seeds.split(",") == [*own, "https://ap.example.com:7401"]
    pod = objects["StatefulSet", "tallyring"]["spec"]["template"]["spec"]
    assert pod["serviceAccountName"] == "s3"


@pytest.mark.parametrize(
    ("values", "details"),
    [
        ("", None),
        ("redis: {details: true}", "true"),
        ("settings: {TALLYRING_REDIS_DETAILS: true}", "true"),
        ("{redis: {details: true}, settings: {TALLYRING_REDIS_DETAILS: false}}", "false"),
    ],
)
def test_without_a_cluster_details_and_readers_must_be_requested(values, details):
    """Tools that apply this output render a running release like a new one."""
    objects = rendered(values)
    assert objects["ConfigMap", "tallyring"]["data"].get("TALLYRING_REDIS_DETAILS") == details
    for file in ("settings.yaml", "agents.yaml"):
        text = template(*REQUIRED, "--show-only", f"templates/{file}", values=values).stdout
        assert text.count("TALLYRING_REDIS_DETAILS") == (details is not None)
    assert ("Deployment", "tallyring-readers") not in objects


def test_pods_hold_their_settings_as_text():
    """Kubernetes would replace `$(NAME)` with a variable."""
    objects = rendered("{readers: {enabled: true}, settings: {TALLYRING_X: 'a: $(POD_NAME) $$'}}")
    for key in (("StatefulSet", "tallyring"), ("Deployment", "tallyring-readers")):
        (container,) = objects[key]["spec"]["template"]["spec"]["containers"]
        assert {"name": "TALLYRING_X", "value": "a: $$(POD_NAME) $$$$"} in container["env"]
        assert "envFrom" not in container


@pytest.mark.parametrize(
    ("values", "field"),
    [
        ("", "tls.secret"),
        ("regions: {eu: eu.example.com, us: us.example.com}", "tls.secret"),
        ("tls: {mutual: true, allowPlaintext: true}", "tls.mutual"),
    ],
)
def test_a_release_without_a_certificate_is_rejected(values, field):
    result = template(*WITHOUT_TLS, values=values)
    assert (result.returncode, f"{field}: require" in result.stderr) == (1, True)


def test_plaintext_is_allowed_only_on_request():
    variable = "TALLYRING_TLS_ALLOW_PLAINTEXT"
    assert variable not in template(*REQUIRED).stdout
    result = template(*WITHOUT_TLS, values="tls: {allowPlaintext: true}")
    assert (variable in result.stdout, "https://" in result.stdout) == (True, False)


def test_without_a_cluster_there_is_no_job_that_a_second_apply_would_fail_on():
    result = template(*REQUIRED, "--is-upgrade")
    assert (result.returncode, "kind: Job" in result.stdout) == (0, False)


def test_a_changed_setting_restarts_agents_and_readers():
    before, after = (
        rendered(
            f"{{readers: {{enabled: true}}, settings: {{TALLYRING_AGENT_FACTS_MAX: {limit}}}}}"
        )
        for limit in (1, 80_000_000)
    )
    assert after["ConfigMap", "tallyring"]["data"]["TALLYRING_AGENT_FACTS_MAX"] == "80000000"
    for key in (("StatefulSet", "tallyring"), ("Deployment", "tallyring-readers")):
        assert before[key]["spec"]["template"] != after[key]["spec"]["template"]


@pytest.mark.parametrize(
    ("values", "field", "limit"),
    [
        ("shards: 3", "shards", "64"),
        ("shard: 4", "shard", "not allowed"),
        ("agents: {groups: 2}", "agents.groups", "at most shards (1)"),
        ("agents: {replicas: 0}", "replicas", "1"),
        ("agents: {storage: 20g}", "storage", "[GT]i"),
        ("regions: {us: us.example.com}", "regions", "eu"),
        ("receivers: 2", "receivers", "one shard"),
        ("readers: {min: 9}", "readers.min", "readers.max (8)"),
        ("redis: {details: always}", "details", "auto"),
        ("redis: {maxmemory: 1Gi}", "maxmemory", "[mg]b"),
        ("backup: {to: /backups}", "backup", "s3://"),
        ("backup: {every: 2h, keep: 90m}", "backup.keep", "backup.every (2h)"),
        ("backup: {continuous: true}", "backup.continuous", "backup.to"),
        ("backup: {archive: true}", "backup.archive", "backup.to"),
        ("backup: {restore: latest}", "backup.restore", "backup.to"),
        ("backup: {to: 's3://b', restore: yesterday}", "restore", "latest"),
        ("seeds: ['http://ap.example.com:7401']", "seeds", "tls.allowPlaintext"),
        ("split: true", "split", "2 shards"),
        ("settings: {TALLYRING_RING_SHARDS: 4}", "settings.TALLYRING_RING_SHARDS", "other values"),
    ],
)
def test_bad_values_name_the_field_and_limit(values, field, limit):
    result = template(*REQUIRED, values=values)
    assert (result.returncode, result.stdout) == (1, "")
    assert field in result.stderr
    assert limit in result.stderr
