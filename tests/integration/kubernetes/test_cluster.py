"""docs/operations/kubernetes.md against a real API server, with the pods run as processes."""

import asyncio
import re
import shutil
import signal
import ssl
import time
from collections import Counter
from contextlib import ExitStack, suppress
from functools import partial
from itertools import count, cycle
from pathlib import Path

import aiohttp
import pytest
import redis.asyncio as redis
import yaml

from agent.backups.bucket import Bucket
from agent.backups.catalog import complete_backups, finished_parts
from tests.compatibility.agent_process import export_release
from tests.integration.fixtures.backups import has_all_writes
from tests.integration.fixtures.local_ring_rig import ask, members
from tests.integration.fixtures.projection_rig import valkey
from tests.integration.fixtures.regions_rig import at
from tests.integration.fixtures.s3 import BUCKET, s3_server
from tests.integration.kubernetes.control_plane import PROGRAMS, control_plane
from tests.integration.kubernetes.manifests import needs
from tests.integration.kubernetes.pods import Network, pods_of
from tests.unit.documents import ROOT, fences, page, sections
from tests.waiting import eventually

pytestmark = needs(*PROGRAMS, "openssl")
MANUAL = sections(page("docs/operations/kubernetes.md"), 2)
CREDENTIALS = ("ring.secret", "tokens.toml", "operator.token")
SETTINGS = {
    "TALLYRING_AGENT_CLOCK": "manual",
    "TALLYRING_RING_CONFIRM_S": 1,
    "TALLYRING_GOSSIP_BACKOFF_MAX_S": 1,
}
BOARD, MEMBERS, POLL_S = "/v1/boards/cup", [f"m{number}" for number in range(40)], 0.1
DEFINITION = {"rule": "sum", "ties": "member", "windows": [{"name": "day"}]}
AGENTS_ALONE = {"readers": {"enabled": False}}
UPGRADE = "helm upgrade tallyring deploy/helm -f size.yaml -f values.yaml"


@pytest.fixture(scope="module")
def new_namespace(tmp_path_factory):
    with control_plane(tmp_path_factory.mktemp("kubernetes")) as create:
        yield create


@pytest.fixture
def cleanup():
    with ExitStack() as stack:
        yield stack


def blocks(heading, language):
    return [fence.body for fence in fences(MANUAL[heading]) if fence.info == language]


def install(namespace, *headings, **values):
    """Follow "Install" with the values of these other sections, and `values` on top."""
    documented = {}
    for heading in ("Install", *headings):
        documented |= yaml.safe_load(*blocks(heading, "yaml"))
    (namespace.folder / "values.yaml").write_text(yaml.safe_dump(documented | values))
    namespace.run("".join(blocks("Install", "sh")))


def start(cleanup, pods):
    for pod in pods:
        cleanup.callback(pod.stop)
    return "".join(pod.start() for pod in pods)


def behind(service, *regions):
    return [pod for pods in regions for pod in pods.values() if service in pod.services]


class Game:
    """A client of one board, and the totals that it expects."""

    def __init__(self, namespace, tls=None):
        token = (namespace.folder / "operator.token").read_text().strip()
        self.session = aiohttp.ClientSession(
            headers={"Authorization": f"Bearer {token}"},
            connector=aiohttp.TCPConnector(ssl=tls or True),
        )
        self._scheme, self._numbers = "https" if tls else "http", count()
        self.totals, self.batches, self.failed_at = Counter(), Counter(), set()

    async def request(self, pod, method, path, body=None):
        """The document of a complete success, or else None."""
        with suppress(aiohttp.ClientError):
            url = f"{self._scheme}://{pod.address}:7401{path}"
            status, document = await ask(self.session, method, url, body)
            if status == 200 and not document.get("refused"):
                return document
        self.failed_at.add(pod)
        return None

    async def succeeds(self, *request):
        await eventually(partial(self.request, *request), poll_s=POLL_S)

    async def ready(self, pods):
        async def is_ready(pod):
            with suppress(aiohttp.ClientError):
                return await pod.is_ready(self.session)

        for pod in pods:
            await eventually(partial(is_ready, pod), poll_s=POLL_S)

    async def set_clocks(self, agents, days=0):
        await self.ready(agents)
        for pod in agents:
            await self.succeeds(pod, "POST", "/v1/clock", {"now": at(days=days)})

    async def write(self, endpoints, names=None):
        """Send one batch, and retry at the next endpoint until it is acknowledged."""
        number = next(self._numbers)
        entries = [
            {"member": member, "add": number + 1, "key": f"match-{number}", "at": at()}
            for member in names or MEMBERS[number % 3 :: 3]
        ]
        body = {"entries": entries}
        await eventually(
            lambda: self.request(next(endpoints), "POST", f"{BOARD}/entries", body), poll_s=POLL_S
        )
        self.totals.update({entry["member"]: entry["add"] for entry in entries})
        self.batches[endpoints] += 1

    async def shows_totals(self, pod, path=f"{BOARD}/entries"):
        async def standings():
            document = await self.request(pod, "GET", path) or {"entries": ()}
            return [(row["score"], row["member"]) for row in document["entries"]]

        expected = sorted(((score, name) for name, score in self.totals.items()), reverse=True)
        await eventually(standings, equals=expected, poll_s=POLL_S)


async def install_two_regions(eu, us):
    """Return each region's pods: two groups of two replicas, Valkey and a reader."""
    network = Network()
    layout = {"shards": 4, "agents": {"groups": 2}, "settings": SETTINGS}
    regions = {}
    for namespace in (eu, us):
        name, (tls_commands,) = namespace.name, blocks("TLS", "sh")
        if namespace is us:
            (us.folder / "tls").mkdir()
            for file in (*CREDENTIALS, "tls/ca.pem", "tls/ca.key"):
                shutil.copy(eu.folder / file, us.folder / file)
        tls_commands = tls_commands.replace("eu", name).replace("default", name)
        namespace.run(tls_commands.replace("-readers", ",".join(["-readers", *network.addresses])))
        install(namespace, "More regions", "TLS", region=name, **layout)
        regions[name] = await pods_of(namespace, network, 6, f"{name}.example.com")
    return regions


async def assert_password_and_memory_limit(store):
    password = store.environment(store.container)["REDIS_PASSWORD"]
    async with redis.Redis(host=store.address, password=password) as client:
        memory = await client.info("memory")
    assert (memory["maxmemory"] > 0, memory["maxmemory_policy"]) == (True, "noeviction")
    async with redis.Redis(host=store.address, retry=None) as client:
        with pytest.raises(redis.AuthenticationError):
            await client.ping()


async def test_two_regions_lose_a_pod_under_load_and_certify(new_namespace, cleanup):
    eu = new_namespace("eu")
    regions = await install_two_regions(eu, new_namespace("us"))
    start(cleanup, [pod for pods in regions.values() for pod in pods.values()])
    agents = behind("tallyring", *regions.values())
    (reader,) = behind("tallyring-readers", regions["eu"])
    victim = regions["eu"]["tallyring-g0-0"]
    tls = ssl.create_default_context(cafile=eu.folder / "tls/ca.pem")
    game = Game(eu, tls)
    async with game.session:
        await game.set_clocks(agents)
        await game.ready([reader])
        for name in (*victim.names, "tallyring"):
            async with game.session.get(
                f"https://{victim.address}:7401/healthz", server_hostname=name
            ):
                pass  # the documented certificate covers the name
        await game.succeeds(victim, "PUT", BOARD, DEFINITION)
        routes = [cycle([reader]), *(cycle(behind("tallyring", pods)) for pods in regions.values())]
        stop = asyncio.Event()

        async def play(endpoints):
            while not stop.is_set():
                await game.write(endpoints)
                await asyncio.sleep(POLL_S)

        async def more_batches():
            goal = game.batches + Counter(dict.fromkeys(routes, 8))
            await eventually(lambda: game.batches >= goal)

        async with asyncio.TaskGroup() as tasks:
            for endpoints in routes:
                tasks.create_task(play(endpoints))
            await more_batches()
            game.failed_at.clear()
            victim.stop()
            await more_batches()
            assert victim in game.failed_at
            stop.set()
        (newcomer,) = members(0, 1, shards=4, prefix="new")  # in a shard of the victim
        await game.write(cycle([reader]), [newcomer])
        for pod in {reader, *agents} - {victim}:
            await game.succeeds(pod, "GET", f"{BOARD}/entries/{newcomer}")
        # What only the victim had acknowledged reaches the others when it returns with its volume.
        victim.start()
        await game.set_clocks([victim])
        for pod in (reader, *agents):
            await game.shows_totals(pod)

        await game.set_clocks(agents, days=1)
        final, certificates = f"{BOARD}/windows/day:{at()[:10]}/final", set()
        for pod in (reader, *agents):
            await game.shows_totals(pod, final)
            certificate = (await game.request(pod, "GET", final))["certificate"]
            certificates.add((certificate["hash"], certificate["mode"]))
        assert [mode for _, mode in certificates] == ["unanimous"]
    await assert_password_and_memory_limit(*behind("tallyring-valkey", regions["eu"]))


async def test_shards_are_added_with_an_external_redis(new_namespace, cleanup, tmp_path):
    network, namespace = Network(), new_namespace("split")
    install(namespace, "External Redis", shards=1, settings=SETTINGS, **AGENTS_ALONE)
    game = Game(namespace)
    async with game.session, valkey(tmp_path) as server:
        patch = f'{{"stringData": {{"redis.url": "{server.url}"}}}}'
        namespace.run(f"kubectl patch secret tallyring -p '{patch}'")
        agents = behind("tallyring", await pods_of(namespace, network, 2))
        start(cleanup, agents)
        await game.set_clocks(agents)
        await game.succeeds(agents[0], "PUT", BOARD, DEFINITION)
        for pod in agents:
            await game.write(cycle([pod]))

        values = namespace.folder / "values.yaml"
        values.write_text(values.read_text().replace("shards: 1", "shards: 4"))
        assert "shards: must stay 1" in namespace.attempt(UPGRADE).stderr
        for pod in agents:
            pod.stop(signal.SIGTERM)
        namespace.run(*blocks("Add shards", "sh"))
        agents = behind("tallyring", await pods_of(namespace, network, 2))
        assert start(cleanup, agents).count(" of 4 has ") == 2 * 4
        await game.set_clocks(agents)
        for pod in agents:
            await game.write(cycle([pod]))
        for pod in agents:
            await game.shows_totals(pod)
            pod.stop()
    namespace.run(UPGRADE)
    (group,) = namespace.get("statefulsets").values()
    assert "initContainers" not in group["spec"]["template"]["spec"]


async def test_a_stalled_first_rollout_is_completed(new_namespace):
    namespace = new_namespace("stalled")
    install(namespace, image="wrong", **AGENTS_ALONE)
    await pods_of(namespace, Network(), 3)

    def images():
        pods = namespace.get("pods -l app=tallyring").values()
        return [pod["spec"]["containers"][0]["image"] for pod in pods]

    notes = namespace.run(f"{UPGRADE} --set image=right")
    await eventually(lambda: images()[0], equals="wrong", poll_s=POLL_S)
    (command,) = blocks("Repair a first installation", "sh")
    assert command.strip() in notes
    namespace.run(command)
    await eventually(images, equals=["right", "right"], poll_s=POLL_S)


async def test_readers_serve_while_every_disk_is_full(new_namespace, cleanup):
    network, namespace = Network(), new_namespace("full")
    install(namespace, "Readers", settings=SETTINGS)
    pods = await pods_of(namespace, network, 4)
    start(cleanup, pods.values())
    agents, (reader,) = behind("tallyring", pods), behind("tallyring-readers", pods)
    game = Game(namespace)
    async with game.session:
        await game.set_clocks(agents)
        await game.succeeds(agents[0], "PUT", BOARD, DEFINITION)
        await game.write(cycle(agents))
        for pod in agents:
            await game.shows_totals(pod)
        for pod in agents:
            pod.stop(signal.SIGTERM)
            minimum = {"name": "TALLYRING_AGENT_DISK_FREE_MIN_BYTES", "value": str(2**60)}
            pod.container["env"].append(minimum)
            pod.start()

        async def reasons(pod):
            with suppress(aiohttp.ClientError):
                _, probe = await ask(game.session, "GET", f"http://{pod.address}:7401/readyz")
                return probe["reasons"]

        for pod in agents:
            await eventually(partial(reasons, pod), equals=["writes: disk"], poll_s=POLL_S)
            assert not await pod.is_ready(game.session)
        await game.ready([reader])
        await game.shows_totals(reader)
        await game.succeeds(reader, "GET", BOARD)


async def test_groups_are_fixed_and_volumes_grow(new_namespace):
    namespace = new_namespace("volumes")
    install(namespace, shards=2, agents={"groups": 1, "storageClass": "expandable"}, **AGENTS_ALONE)
    await pods_of(namespace, Network(), 3)
    for change, error in (
        ("agents.groups=2", "agents.groups: must stay 1"),
        ("agents.shard0Storage=200Gi", "agents.shard0Storage: must stay"),
    ):
        assert error in namespace.attempt(f"{UPGRADE} --set {change}").stderr
    namespace.run(  # as a storage driver would
        """echo '{"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "provisioner": "none",
        "metadata": {"name": "expandable"}, "allowVolumeExpansion": true}' | kubectl create -f -
        kubectl patch pvc data-tallyring-0 --subresource status -p '{"status": {"phase": "Bound"}}'
        """
    )

    def identities():
        return {key: each["metadata"]["uid"] for key, each in namespace.get("pods,pvc").items()}

    before = identities()
    (commands,) = blocks("Grow the volumes", "sh")
    namespace.run(f"{commands.strip()} --set agents.shard0Storage=200Gi")
    await eventually(
        lambda: namespace.get("statefulsets")["StatefulSet", "tallyring"]["status"]["replicas"],
        equals=2,
    )
    assert identities() == before


async def test_backup_values_reach_only_the_agents(new_namespace):
    namespace = new_namespace("backups")
    namespace.run("kubectl create secret generic tallyring-backup --from-literal=AWS_REGION=test")
    install(namespace, "Backups", "Readers", pod={"nodeSelector": {"pool": "games"}})
    pods = await pods_of(namespace, Network(), 4)
    for pod in pods.values():
        variables = pod.environment(pod.container)
        assert ("AWS_REGION" in variables) == ("tallyring" in pod.services)
        assert pod.spec["nodeSelector"] == {"pool": "games"}
    agent = pods["tallyring-0"]
    variables = agent.environment(agent.container)
    backup = [variables[f"TALLYRING_BACKUP_{name}"] for name in ("TO", "CONTINUOUS", "KEEP")]
    assert backup == ["s3://bucket/tallyring", "true", "14d"]


async def test_a_region_is_restored_after_losing_every_volume(new_namespace, cleanup, tmp_path):
    network, namespace = Network(), new_namespace("restore")
    # The pods inherit its loopback settings.
    url = cleanup.enter_context(s3_server(tmp_path, ring="production"))
    network.hosts[BUCKET] = BUCKET
    install(
        namespace, shards=2, backup={"to": url, "every": "3s"}, settings=SETTINGS, **AGENTS_ALONE
    )
    game = Game(namespace)
    async with game.session:
        pods = await pods_of(namespace, network, 3)
        start(cleanup, pods.values())
        agents = behind("tallyring", pods)
        await game.set_clocks(agents)
        await game.succeeds(agents[0], "PUT", BOARD, DEFINITION)
        await game.write(cycle(agents))
        written_ms = time.time_ns() // 1_000_000

        def is_backed_up():
            """By both replicas, because either one's parts can form the latest backup."""
            keys = Bucket(url).objects()
            later = [part for part in finished_parts(keys) if part.scheduled_ms > written_ms]
            copies = {(part.agent, part.shard) for part in later if has_all_writes(url, [part])}
            return len(copies) == 2 * 2 and all(
                part in later and has_all_writes(url, [part])
                for part in complete_backups(keys)[-1].parts
            )

        await eventually(is_backed_up, poll_s=POLL_S)
        for pod in pods.values():
            pod.stop()
        shutil.rmtree(namespace.folder / "pods")
        delete, upgrade = blocks("Restore", "sh")
        # This control plane has no controller that releases a claim.
        release = """-p '{"metadata": {"finalizers": null}}'"""
        namespace.run(f"kubectl get pvc -o name | xargs -I% kubectl patch % {release}")
        namespace.run(delete)
        assert namespace.get("pvc") == {}
        namespace.run(upgrade)
        pods = await pods_of(namespace, network, 3)
        start(cleanup, pods.values())
        agents = behind("tallyring", pods)
        await game.set_clocks(agents)
        for pod in agents:
            await game.shows_totals(pod)


def layout_of(namespace):
    """Whether the release has readers, and whether it keeps details in Redis."""
    objects = namespace.get("deployments,configmaps")
    details = objects["ConfigMap", "tallyring"]["data"].get("TALLYRING_REDIS_DETAILS")
    return ("Deployment", "tallyring-readers") in objects, details == "true"


def test_a_new_installation_keeps_its_readers_and_details(new_namespace):
    namespace = new_namespace("new")
    install(namespace, redis={"details": "auto"})
    assert layout_of(namespace) == (True, True)
    for options, layout in (
        ("", (True, True)),
        ("--set readers.enabled=false,redis.details=false", (False, False)),
        ("", (True, True)),
    ):
        namespace.run(f"{UPGRADE} {options}")
        assert layout_of(namespace) == layout


def test_an_older_release_gains_readers_and_details_only_on_request(new_namespace, tmp_path):
    namespace, values = new_namespace("older"), "--set region=eu,image=tallyring"
    released = export_release("91e760db", tmp_path, ["deploy/helm"])
    namespace.run(f"helm install tallyring '{released}/deploy/helm' {values}")

    def specs():
        return {
            key: each["spec"] for key, each in namespace.get("statefulsets,deployments").items()
        }

    before = specs()
    for options in ("--reuse-values", values, values):
        namespace.run(f"helm upgrade tallyring deploy/helm {options}")
        assert (layout_of(namespace), specs()) == ((False, False), before)
    (namespace.folder / "values.yaml").write_text(*blocks("Readers", "yaml"))
    namespace.run(f"helm upgrade tallyring deploy/helm -f values.yaml {values}")
    assert layout_of(namespace) == (True, True)


async def test_documented_overlay_serves_through_a_reader(new_namespace, cleanup):
    network, namespace = Network(), new_namespace("overlay")
    manual = fences(MANUAL["Without Helm"])
    overlay, commands = (fence.body for fence in manual)
    overlay = overlay.replace("0.eu.example.com", "1.us.example.com")  # there is no other region
    settings = "".join(f"      - {name}={value}\n" for name, value in SETTINGS.items())
    (namespace.folder / "kustomization.yaml").write_text(overlay + settings)
    shutil.copytree(ROOT / "deploy/kubernetes", namespace.folder / "tallyring/deploy/kubernetes")
    namespace.run(f"sh deploy/secrets.sh .\n{commands}")
    pods = await pods_of(namespace, network, 4, "us.example.com")
    start(cleanup, pods.values())
    agents, (reader,) = behind("tallyring", pods), behind("tallyring-readers", pods)
    assert reader.container["image"] == agents[0].container["image"]
    for pod in (reader, *agents):
        assert pod.environment(pod.container)["TALLYRING_REDIS_DETAILS"] == "true"
    game = Game(namespace)
    async with game.session:
        await game.set_clocks(agents)
        await game.succeeds(reader, "PUT", BOARD, DEFINITION)
        await game.write(cycle([reader]))
        await game.shows_totals(reader)


def test_generated_files_change_no_running_installation(new_namespace):
    """`released/` is deploy/kubernetes as it was before the chart."""
    namespace = new_namespace("kustomize")
    overlay = next(f.body for f in fences(MANUAL["Without Helm"]) if f.info == "yaml")
    (namespace.folder / "kustomization.yaml").write_text(re.sub("components:.*", "", overlay))

    def apply(files):
        shutil.copytree(files, namespace.folder / "tallyring/deploy/kubernetes", dirs_exist_ok=True)
        namespace.run("kubectl apply -k .")
        objects = namespace.get("statefulsets,deployments,services,pdb,configmaps")
        return {key: each.get("spec") or each["data"] for key, each in objects.items()}

    released = apply(Path(__file__).with_name("released"))
    assert len(released) == 7
    assert apply(ROOT / "deploy/kubernetes") == released
