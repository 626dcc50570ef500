"""The files of deploy/ fit the agent: settings, metrics, alerts, routes, paths."""

from __future__ import annotations

import json
import re
import tomllib
from collections.abc import Iterator, Mapping
from itertools import product
from pathlib import Path
from typing import Any, get_args

import pytest
import yaml
from click.testing import CliRunner

from agent.api.metrics import METRICS
from agent.api.routes import ROUTES
from agent.config import Config, parse
from agent.gossip.incidents import AlarmName
from agent.plaintext import check_encryption
from agent.reader.site import READER_METRICS
from cluster.cli import main
from tests.unit.documents import ROOT, fences, page, pages, rows, sections, ticked

DEPLOY = ROOT / "deploy"
EXPRESSIONS = ("deploy/alerts.yml", "deploy/alerts_test.yml", "deploy/grafana.json")


def documents(name: str) -> list[Any]:
    return list(yaml.safe_load_all((DEPLOY / name).read_text()))


def config_of(environment: Mapping[str, str]) -> Config:
    """The configuration of a container: the image's file, and its environment on top."""
    return parse(tomllib.loads((DEPLOY / "agent.toml").read_text()), DEPLOY, environment)


def compose_services(password):
    text = re.sub(r"\$\{VALKEY_PASSWORD[^}]*\}", password, page("deploy/compose.yaml"))
    return yaml.safe_load(text)["services"]


def test_compose_allows_plaintext_only_with_every_port_on_loopback():
    services = compose_services("secret")
    ports = [port for service in services.values() for port in service.get("ports", ())]
    assert {port.partition(":")[0] for port in ports} == {"127.0.0.1"}
    for name in ("eu", "us", "eu-reader", "us-reader"):
        check_encryption(config_of(services[name]["environment"]))


def test_the_agents_of_the_compose_file_find_each_other() -> None:
    services = compose_services("secret")
    agents = {name: config_of(services[name]["environment"]) for name in ("eu", "us")}
    urls = {config.advertise: name for name, config in agents.items()}
    assert urls == {f"http://{name}:7401": name for name in agents}
    for name, config in agents.items():
        assert config.agent.region == name
        assert set(config.ring.seeds) == urls.keys() - {config.advertise}
        assert config.redis.url == f"redis://:secret@{name}-valkey:6379/0"
        assert services[f"{name}-valkey"]["command"][-2:] == ["--requirepass", "secret"]
        mounts = [volume.split(":")[1] for volume in services[name]["volumes"]]
        for path in (config.agent.data_dir, config.ring.secret_file, config.auth.tokens_file):
            assert any(path and path.is_relative_to(mount) for mount in mounts), path
    targets = documents("prometheus.yml")[0]["scrape_configs"][0]["static_configs"][0]["targets"]
    readers = {f"http://{name}-reader:7401" for name in agents}
    assert {f"http://{target}" for target in targets} == {*urls, *readers}


def test_the_pods_have_configurations_of_their_own() -> None:
    (kustomization,) = documents("kubernetes/kustomization.yaml")
    parts = {each["kind"]: each for each in documents("kubernetes/agents.yaml")}
    spec = parts["StatefulSet"]["spec"]
    (container,) = spec["template"]["spec"]["containers"]
    literals = kustomization["configMapGenerator"][0]["literals"]
    configs = []
    for number in range(spec["replicas"]):
        values = dict(each.split("=", 1) for each in literals)
        values["REDIS_PASSWORD"] = "secret"
        values["POD_NAME"] = f"{parts['StatefulSet']['metadata']['name']}-{number}"
        for item in container["env"]:
            text = item.get("value", values.get(item["name"]))
            for name in re.findall(r"\$\((\w+)\)", text):
                text = text.replace(f"$({name})", values[name])
            values[item["name"]] = text
        configs.append(config_of(values))
    assert [config.name for config in configs] == ["eu-tallyring-0", "eu-tallyring-1"]
    assert [config.advertise for config in configs] == list(configs[0].ring.seeds)
    assert (configs[0].tls.allow_plaintext, "://:secret@" in configs[0].redis.url) == (False, True)
    check_encryption(configs[0])
    mounts = [mount["mountPath"] for mount in container["volumeMounts"]]
    assert all(configs[0].agent.data_dir.is_relative_to(m) for m in mounts if "lib" in m)
    probes = [container[f"{kind}Probe"]["httpGet"]["path"] for kind in ("liveness", "readiness")]
    assert probes == ["/healthz", "/readyz?shard=all"]


def real_metrics() -> set[str]:
    """The names of all samples, as Prometheus stores them."""
    names = {"tallyring_request_duration_seconds_bucket"}
    for metric in (*METRICS, *READER_METRICS):
        is_counter = metric.kind.__name__.startswith("Counter")
        names.add(f"tallyring_{metric.name}{'_total' if is_counter else ''}")
    return names


def unknown_names(text: str) -> Iterator[str]:
    """Metrics, alarms and routes in expressions that the agent does not have."""
    text = text.replace('\\"', '"')
    yield from set(re.findall(r"\btallyring_\w+", text)) - real_metrics()
    for alarms in re.findall(r'alarm[!=~]+"([\w|]+)"', text):
        yield from set(alarms.split("|")) - set(get_args(AlarmName))
    paths = [route.path for route in ROUTES]
    for operator, path in re.findall(r'route([!=][=~]?)"([^"]+)"', text):
        pattern = path.replace("{", r"\{") if "~" in operator else re.escape(path)
        if not any(re.fullmatch(pattern, each) for each in paths):
            yield path


@pytest.mark.parametrize("name", EXPRESSIONS)
def test_alerts_and_dashboard_ask_for_what_there_is(name: str) -> None:
    assert list(unknown_names(page(name))) == []


@pytest.mark.parametrize(
    ("name", "right", "mistake"),
    [
        ("deploy/alerts.yml", "tallyring_facts", "tallyring_keys"),
        ("deploy/alerts.yml", '"writes|', '"write|'),
        ("deploy/alerts.yml", ")?entries", ")?entry"),
        ("deploy/grafana.json", "/v1/peer.*|/v1/shard/.*", "/v1/peers"),
    ],
)
def test_a_wrong_name_is_noticed(name: str, right: str, mistake: str) -> None:
    text = page(name)
    assert right in text
    assert list(unknown_names(text.replace(right, mistake))) != []


def test_every_alert_is_documented_and_tested() -> None:
    (group,) = documents("alerts.yml")[0]["groups"]
    alerts = [rule["alert"] for rule in group["rules"]]
    table = sections(page("docs/operations/monitoring.md"), 2)["Alerts"]
    assert [name for row in rows(table) for name in ticked(row[0])] == alerts
    fired, silent = (
        [case["alertname"] for case in test["alert_rule_test"]]
        for test in documents("alerts_test.yml")[0]["tests"]
    )
    assert fired == silent == alerts


def test_the_dashboard_has_room_for_each_panel() -> None:
    panels = json.loads(page("deploy/grafana.json"))["panels"]
    places = [
        {(x, y) for x, y in product(range(p["x"], p["x"] + p["w"]), range(p["y"], p["y"] + p["h"]))}
        for p in (panel["gridPos"] for panel in panels)
    ]
    assert sum(map(len, places)) == len(set().union(*places))
    assert all(x < 24 for place in places for x, _ in place)


def test_files_and_commands_are_there() -> None:
    kept = {line[1:] for line in page("deploy/Dockerfile.dockerignore").splitlines() if "!" in line}
    assert all((ROOT / name).exists() for name in kept)
    mounted = re.findall(r"\./([\w.]+):/", page("deploy/compose.yaml"))
    assert len(mounted) == 4
    assert all((DEPLOY / name).is_file() for name in mounted)
    name, *options = re.findall(r"ExecStart=\S+ (.*)", page("deploy/tallyring.service"))[0].split()
    assert options == ["--config", "/etc/tallyring/agent.toml"]
    assert "--config" in CliRunner().invoke(main, [name, "--help"]).output


def test_the_reader_unit_has_a_valid_command_and_the_agents_sandbox():
    agent, reader = (page(f"deploy/tallyring{name}.service") for name in ("", "-reader"))
    name, *options = re.findall(r"ExecStart=\S+ (.*)", reader)[0].split()
    command = main.get_command(None, name)
    assert command.make_context(name, options).params["config_file"].name == "agent.toml"
    sandbox = re.compile(r"^(?:Protect|Private|Restrict|NoNew|Capability).*", re.MULTILINE)
    assert sandbox.findall(reader) == sandbox.findall(agent) != []
    (credentials,) = re.findall(r"^EnvironmentFile=-(.*)", agent, re.MULTILINE)
    assert credentials in page("docs/operations/backups.md")
    assert credentials not in reader


def test_the_page_shows_configurations_that_an_agent_takes() -> None:
    section = sections(page("docs/operations/redis.md"), 2)["External server"]
    (redis,) = (f.body for f in fences(section) if f.info == "toml")
    documented = {"agent": {"region": "eu"}, "ring": {"name": "a", "secret_file": "ring.secret"}}
    parse(documented | tomllib.loads(redis), Path("/etc/tallyring"), {})


def test_compose_builds_the_image_once_and_never_pulls_it():
    services = documents("compose.yaml")[0]["services"].values()
    users = [service for service in services if service["image"] == "tallyring"]
    assert sum("build" in service for service in users) == 1
    assert {service["pull_policy"] for service in users} == {"build", "never"}


def test_systemd_allows_the_resource_calls_after_denying_their_group():
    filters = re.findall(r"^SystemCallFilter=(.*)", page("deploy/tallyring.service"), re.MULTILINE)
    assert not filters[-1].startswith("~")
    assert {"sched_setscheduler", "setpriority", "setrlimit"} <= set(filters[-1].split())


def test_no_install_command_names_an_unpublished_package():
    """An index would resolve such a name to someone else's package."""
    by_name = re.compile(r"(?:pipx?|npm) install.* ['\"]?tallyring(?:-client)?(?![\w./-]|\S* @ )")
    sources = [
        path for name in ("agent", "client", "cluster") for path in ROOT.glob(f"{name}/**/*.py")
    ]
    assert [path for path in (*pages(), *sources) if by_name.search(path.read_text())] == []
