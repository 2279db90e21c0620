"""Judges what `meshflow doctor` has seen. Each finding has one remedy, and one cause gives one finding."""

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from shlex import join, quote
from typing import TypeVar

from meshflow.protocol.inspection import Cause, Contacts, Disk, Facts, Failure, Port, Software
from meshflow.protocol.member import Member, Status
from meshflow.protocol.needs import NO_NEEDS, Needs
from meshflow.protocol.resources import DURATION, GPUS, lacking, size_text, total_of
from meshflow.protocol.structs import Struct, field

K = TypeVar("K")
V = TypeVar("V")

MAX_SKEW_S = 5.0
MIN_FREE_BYTES = 1 << 30

_LISTED_COUNT = 5
NO_ROUTE = "network is unreachable"
"""Firewalls, and hosts that are down, cause "no route to host" instead."""
_CLOSED_PORTS = {
    Port.NODE: ("node_cut_off", ""),
    Port.VALUES: ("value_port_closed", "the port for large values of "),
    Port.REPLICA: ("replica_port_closed", "the replica of "),
}
"""The code and the words for a host that cannot connect to this port of others."""
_INSTALLERS = ("pip", "setuptools", "wheel", "uv", "meshflow-mesh")
"""Their versions do not matter to tasks, or are compared by themselves."""


class Finding(Struct):
    """Something that is wrong, and what helps."""

    code: str
    """A stable code, for scripts."""
    text: str
    remedy: str


class Route(Struct):
    """An address that is in use, of a node that has several."""

    node: str
    address: str
    sources: tuple[str, ...]
    """The sites that reach it there."""


class Use(Struct):
    """A folder or a module that tasks of a workflow have used."""

    workflow: str
    queue: str
    needs: Needs = NO_NEEDS
    folder: str = ""
    module: str = ""


class Site(Struct, frozen=False):
    """A node, a host without one, or the command itself; and what is known of it."""

    id: str
    name: str
    """For people: `node a`, `host lab2`."""
    member: Member | None = None
    is_client: bool = False
    """Whether it runs no node, and never will."""
    version: str = ""
    """That of MeshFlow; empty: unknown."""
    software: Software | None = None
    clock: tuple[float, float] | None = None
    """How far its clock is ahead of that of the command, at least and at most."""
    facts: Facts | None = None
    contacts: Contacts | None = None
    failures: tuple[Failure, ...] = ()
    """Its connections to others."""
    chosen: dict[str, str] = field(default_factory=dict)
    """As in `Contacts`."""
    unchecked: str = ""
    """Why it was not checked whole."""

    @property
    def host(self) -> str:
        """The name of its host, if this is known."""
        return self.member.host if self.member else self.facts.host if self.facts else ""

    @property
    def address(self) -> str:
        """Where the others should reach it; empty: nowhere."""
        return self.member.address if self.member else self.facts.address if self.facts else ""

    @property
    def further(self) -> tuple[str, ...]:
        """Its other addresses."""
        return self.member.addresses[1:] if self.member else ()

    @property
    def has_gateway(self) -> bool:
        """Whether it is a node that needs no connection to or from any host but its gateway."""
        return bool(self.member and self.member.via)

    @property
    def runs_tasks(self) -> bool:
        """Whether it does, or a node with the default queues would."""
        return not self.is_client and (not self.member or any(q not in ("workflow", "dag") for q in self.member.queues))

    def could_run(self, use: Use) -> bool:
        """Whether it may get the tasks that have had this use."""
        if self.member is None:
            return not self.is_client and use.queue == "task" and not use.needs.gpus
        return use.queue in self.member.queues and not lacking(use.needs.amounts, total_of(self.member))


def is_loopback(address: str) -> bool:
    """Whether this address of a member means another host on each host."""
    return address.startswith(("tcp://127.", "tcp://[::1]:", "tcp://localhost:"))


def sample(members: Sequence[Member], count: int) -> list[Member]:
    """The members to check, from a shuffled list: suspects and the hosts of the store first, and one node of each host
    before the second one of any."""
    ranks: dict[str, tuple[int, bool, bool]] = {}
    seen: Counter[str] = Counter()
    for each in members:
        keeps_store = each.replica is not None or (each.has_store and each.store.startswith("sqlite"))
        ranks[each.id] = seen[each.host], each.status is Status.ALIVE, not keeps_store
        seen[each.host] += 1
    return sorted(members, key=lambda each: ranks[each.id])[:count]


def is_expected(member: Member, living: Sequence[Member]) -> bool:
    """Whether a member should answer. A dead one need not if it was a guest, or if its host has a new node at the same
    address or with the same name. Default names end with the process id."""
    if member.status is not Status.DEAD:
        return member.status is not Status.LEFT
    stem = member.name.removesuffix(str(member.pid))
    near = [each for each in living if each.host == member.host]
    is_replaced = any(each.address == member.address or each.name.removesuffix(str(each.pid)) == stem for each in near)
    return not member.is_guest and not is_replaced


def judge(sites: Sequence[Site], folders: Sequence[str] = (), uses: Sequence[Use] = ()) -> list[Finding]:
    """All findings. `folders` should be the same at all sites that run tasks."""
    found = [*_connections(sites), *_versions(sites), *_packages(sites), *_modules(sites, uses), *_clocks(sites)]
    found += [each for site in sites for each in (*_disks(site), *_gpus(site), *_memory(site))]
    for folder in dict.fromkeys([*folders, *(use.folder for use in uses if use.folder)]):
        sharing = [site for site in sites if folder in folders_of(site, folders, uses)]
        found += _folder(folder, sharing, is_named=folder in folders)
    return list(dict.fromkeys(found))


def routes(sites: Sequence[Site]) -> list[Route]:
    """At which addresses the nodes that have several were reached, and by whom."""
    reached = _grouped(
        ((target.name, _plain(site.chosen[target.id])), site.name)
        for target in sites
        for site in sites
        if target.id in site.chosen and not any((f.target, f.port) == (target.id, Port.NODE) for f in site.failures)
    )
    return [Route(node, address, (*sources,)) for (node, address), sources in reached.items()]


def folders_of(site: Site, folders: Sequence[str], uses: Sequence[Use]) -> tuple[str, ...]:
    """The folders that a site should share with others."""
    used = [use.folder for use in uses if use.folder and site.could_run(use)]
    return tuple(dict.fromkeys([*(() if site.is_client else folders), *used]))


def unmarked_folders(sites: Sequence[Site]) -> list[str]:
    """The folders that several sites read and none may write, so that it is unknown whether they are shared."""
    states = _grouped((path, each) for site in sites if site.facts for path, each in site.facts.folders.items())
    return [path for path, each in states.items() if len(each) > 1 and not any(e.mark or e.problem for e in each)]


def _grouped(pairs: Iterable[tuple[K, V]]) -> dict[K, list[V]]:
    groups: dict[K, list[V]] = {}
    for key, value in pairs:
        groups.setdefault(key, []).append(value)
    return groups


def listed(names: Iterable[str]) -> str:
    """Some names for a sentence."""
    *first, last = dict.fromkeys(names)
    if len(first) > _LISTED_COUNT:
        first, last = first[:_LISTED_COUNT], f"{len(first) + 1 - _LISTED_COUNT} more"
    return f"{', '.join(first)} and {last}" if first else last


def _names(sites: Iterable[Site]) -> str:
    return listed(site.name for site in sites)


# --- connections ---


def _connections(sites: Sequence[Site]) -> Iterator[Finding]:
    """A target is to blame, unless only one host fails to reach it. Then it may be that host, or their link."""
    real = {site.id for site in sites if site.facts is None or site.facts.has_address}
    unrouted = {
        (s.id, each.target) for s in sites for each in s.failures if each.detail == NO_ROUTE and each.target in real
    }
    unrouted |= {(target, source) for source, target in unrouted}
    yield from _missing_routes(sites, unrouted)
    explained = set(unrouted)
    for host, own in sorted(_lone_failures(sites, unrouted).items(), key=lambda each: -len(each[1])):
        near = [site.id for site in sites if site.host == host or site.is_client]  # The command may be on that host.
        ends = {(source, target.id) for source in near for _, target in own}
        is_new = any((site.id, own[0][1].id) not in explained for site in sites if site.host == host)
        if is_new and (finding := _bad_host(host, own) or _bad_link(host, own, sites)):
            yield finding
            explained |= ends | {(target, source) for source, target in ends}
    for target in sites:
        failed = [(each, site) for site in sites for each in site.failures if each.target == target.id]
        if not failed and _is_dead(target):  # Nobody tries the port of a node behind a tunnel or a gateway.
            remedy = f"start it again, or check the connection to {target.host}"
            yield Finding("dead_node", f"{target.name} does not answer, and the mesh takes it for dead", remedy)
        failed = [(each, site) for each, site in failed if (site.id, target.id) not in explained]
        # If the node's own port fails too, the cause is most likely the same.
        blocked = [site.id for each, site in failed if each.port is Port.NODE]
        failed = [(each, site) for each, site in failed if each.port is Port.NODE or site.id not in blocked]
        # Hosts without a node do not try such an address. Containers with other names may share their loopback.
        abroad = [site for site in sites if site.id in blocked or not (site.member or site.is_client)]
        abroad = [site for site in abroad if site.host not in ("", target.host)]
        if abroad and is_loopback(target.address):
            yield Finding(
                "loopback_address",
                f"{target.name} on {target.host} announces {_plain(target.address)}, which {_names(abroad)} cannot use",
                f"start it with an address of {target.host} that other hosts reach: --bind ADDRESS, and no --advertise",
            )
            continue
        for pairs in _grouped(((each.port, each.cause), (each, site)) for each, site in failed).values():
            address = pairs[0][1].chosen.get(target.id, target.address)
            yield _failed_connection(target, _plain(address), pairs[0][0], _names(site for _, site in pairs))


def _is_dead(site: Site) -> bool:
    return site.member is not None and site.member.status is Status.DEAD and not site.version


def _missing_routes(sites: Sequence[Site], pairs: set[tuple[str, str]]) -> Iterator[Finding]:
    """The site that is in most pairs is the one outside."""
    while pairs:
        outside = max(sites, key=lambda site: sum((site.id, other.id) in pairs for other in sites))
        others = [site for site in sites if (outside.id, site.id) in pairs]
        yield Finding(
            "no_route",
            f"{outside.name} has no route to {_names(others)}, or none back",
            "add one, or --bind to a network that they share; a client outside needs none: --connect ssh://HOST",
        )
        pairs = {pair for pair in pairs if outside.id not in pair}


def _lone_failures(sites: Sequence[Site], unrouted: set[tuple[str, str]]) -> dict[str, list[tuple[Failure, Site]]]:
    """By host: its failures that no other host shares, each with its target. Those of nodes' own ports come first."""
    failed = _grouped((each.target, (site, each)) for site in sites if site.host for each in site.failures)
    found = []
    for target in sites:
        hosts = {source.host for source, _ in failed.get(target.id, ())}
        if len(hosts) != 1 or target.host in hosts or _is_dead(target) or is_loopback(target.address):
            continue
        for source, each in failed[target.id]:
            if each.cause in (Cause.CLOSED, Cause.SILENT) and (source.id, target.id) not in unrouted:
                found.append((source.host, (each, target)))
    return _grouped(sorted(found, key=lambda each: each[1][0].port is not Port.NODE))


def _bad_host(host: str, own: Sequence[tuple[Failure, Site]]) -> Finding | None:
    """One host that fails to reach several is likelier than several that fail only this one."""
    failure, targets = own[0][0], [target for _, target in own]
    if len({target.host for target in targets}) < 2:
        return None
    if failure.port is Port.VALUES and failure.cause is Cause.SILENT:
        return _large_packets_lost(f"host {host}", _names(targets), host)
    code, what = _CLOSED_PORTS[failure.port]
    remedy = f"let the firewall of {host} pass connections from and to the others, or look at its link: speed and MTU"
    if not any(target.contacts for target in targets):
        remedy += "; if the others do not reach each other either (there: meshflow doctor), open their ports"
    return Finding(code, f"host {host} cannot reach {what}{_names(targets)} ({failure.detail or 'no answer'})", remedy)


def _bad_link(host: str, own: Sequence[tuple[Failure, Site]], sites: Sequence[Site]) -> Finding | None:
    """A port that is closed in one direction only is no matter of the link."""
    failure, target = own[0]
    third = [site for site in sites if site.member and site.contacts and site.host not in (host, target.host)]
    near = {site.id for site in sites if site.host == host}
    is_open_back = target.contacts and not any(f.target in near and f.port is Port.NODE for f in target.failures)
    if failure.port is not Port.NODE or not third or (is_open_back and failure.cause is Cause.CLOSED):
        return None
    return Finding(
        "link_cut",
        f"the link between {host} and {target.host} is cut or very slow; {_names(third)} can reach {target.name}",
        "look at the routes and firewalls between these hosts",
    )


def _large_packets_lost(sources: str, targets: str, host: str) -> Finding:
    return Finding(
        "large_packets_lost",
        f"{sources} can connect to {targets}, but some kB of data from there do not arrive in time, so tasks may hang",
        f"look at the link of {host}: its speed, and whether the whole path carries its MTU (ping -M do -s SIZE)",
    )


def _failed_connection(target: Site, address: str, failure: Failure, sources: str) -> Finding:
    name, host, member = target.name, target.host, target.member
    place, _, port = address.rpartition(":")
    other_address = f"start {name} with an address of {host} that all hosts reach: --bind or --advertise"
    if failure.port is Port.VALUES and failure.cause is Cause.SILENT:
        return _large_packets_lost(sources, name, f"{host} to {sources}")
    if failure.port is Port.VALUES:
        return Finding(
            "value_port_closed",
            f"{sources} cannot fetch large values from {name} ({failure.detail}), so these take the slower way over "
            "its own port",
            f"let the hosts of the mesh connect to all TCP ports of {host}, because this port changes",
        )
    if failure.port is Port.REPLICA and member and member.replica:
        place = _plain(member.address).rpartition(":")[0]
        only = (
            f"; a replica has only this address, so --bind {name} to a network of all hosts" if target.further else ""
        )
        return Finding(
            "replica_port_closed",
            f"{sources} cannot reach the replica of the store at {place}:{member.replica.port} ({failure.detail})",
            f"open TCP port {member.replica.port} of {host} for the hosts of the mesh{only}",
        )
    if failure.cause is Cause.UNKNOWN_NAME:
        return Finding("unknown_name", f"{name} announces {place}, a name that {sources} cannot resolve", other_address)
    if failure.cause is Cause.STRANGER:
        text = f"{name} announces {address}, but there {sources} reached {failure.detail}"
        return Finding("wrong_address", text, other_address)
    if failure.cause is Cause.SILENT and member:
        return Finding(
            "silent_node",
            f"{name} accepts connections at {address}, but does not answer {sources}",
            f"continue or restart process {member.pid} on {host} if it is suspended or overloaded, or look at its link",
        )
    tried = " or ".join(map(_plain, (target.address, *target.further)))
    kept = address if not target.further else f"[::]:{port}" if "[" in address else f"0.0.0.0:{port}"
    text = f"{sources} cannot reach {name} at {tried} ({failure.detail or 'no answer'})"
    if member is None:
        return Finding("port_closed", text, f"let the other hosts connect to the TCP ports of {host}")
    if target.facts and not target.facts.has_address:
        return Finding("wrong_address", f"{text}, which is no address of {host}", other_address)
    remedy = f"open TCP port {port} of {host} for the hosts of the mesh, and keep it with --bind {kept}"
    if _is_dead(target):
        return Finding("dead_node", f"{text}, and the mesh takes it for dead", f"start it again; if it runs, {remedy}")
    return Finding("port_closed", text, remedy)


def _plain(address: str) -> str:
    return address.removeprefix("tcp://")


# --- software and clocks ---


def _odd_ones(values: Sequence[tuple[K, Site]]) -> Iterator[tuple[K, list[Site], K, list[Site]]]:
    """Each value that is not the most common one, and that one, with their sites. In a tie, the first one is right."""
    groups = _grouped(values)
    usual = max(groups, key=lambda value: len(groups[value]), default=None)
    for value, sites in groups.items():
        if usual is not None and value != usual:
            yield value, sites, usual, groups[usual]


def _release(version: str) -> tuple[int, ...]:
    return tuple(int(part) for part in version.split(".") if part.isdecimal())


def _versions(sites: Sequence[Site]) -> Iterator[Finding]:
    versions = _grouped((site.version, site) for site in sites if site.version)
    newest = max(versions, key=lambda each: (_release(each), "dev" not in each, each), default="")
    for version, older in versions.items():
        if version != newest:
            text = f"MeshFlow is {version} on {_names(older)}, but {newest} on {_names(versions[newest])}"
            yield Finding("meshflow_differs", text, f"install MeshFlow {newest} there, and restart its nodes")
    pythons = [(site.software.python, site) for site in sites if site.software]
    for python, odd, usual, others in _odd_ones(pythons):
        yield Finding(
            "python_differs",
            f"Python is {python} on {_names(odd)}, but {usual} on {_names(others)}; their functions do not fit",
            f"run MeshFlow with Python {usual} there",
        )


def _packages(sites: Sequence[Site]) -> Iterator[Finding]:
    """Only the first two numbers count, because later ones seldom change pickles or results."""
    having = _grouped((name, site) for site in sites if site.software for name in site.software.packages)
    differences: dict[str, list[tuple[str, str, str]]] = {}
    for name in sorted(name for name in having if name not in _INSTALLERS):
        versions = {site.id: site.software.packages[name] for site in having[name] if site.software}
        for _, odd, _, others in _odd_ones([(_release(versions[site.id])[:2], site) for site in having[name]]):
            for site in odd:
                differences.setdefault(site.id, []).append((name, versions[site.id], versions[others[0].id]))
    odd_sites = (site for site in sites if site.id in differences)
    for (python, found), odd in _grouped(((_python(s), tuple(differences[s.id])), s) for s in odd_sites).items():
        yield Finding(
            "packages_differ",
            f"{_names(odd)}: {listed(f'{name} is {own} (elsewhere {usual})' for name, own, usual in found)}",
            f"there: {join([python, '-m', 'pip', 'install', *(f'{name}=={usual}' for name, _, usual in found)])}",
        )


def _python(site: Site) -> str:
    return site.software.executable if site.software else "python"


def _modules(sites: Sequence[Site], uses: Sequence[Use]) -> Iterator[Finding]:
    for module, own in _grouped((use.module, use) for use in uses if use.module).items():
        without = [s for s in sites if s.software and module in s.software.missing and any(map(s.could_run, own))]
        if without:
            yield Finding(
                "package_missing",
                f"{module} is missing on {_names(without)}, and tasks of {listed(u.workflow for u in own)} import it",
                f"install its package there, for {_python(without[0])}",
            )


def _clocks(sites: Sequence[Site]) -> Iterator[Finding]:
    """Clocks are compared with the middle one, and only by what is certain whatever the delays of messages were."""
    clocks = sorted(((site.clock, site) for site in sites if site.clock), key=lambda each: sum(each[0]))
    if not clocks:
        return
    middles = clocks[(len(clocks) - 1) // 2], clocks[len(clocks) // 2]
    (low, high), usual = min(middles, key=lambda each: abs(sum(each[0])))
    for (own_low, own_high), site in clocks:
        if (skew_s := max(own_low - high, low - own_high)) > MAX_SKEW_S:
            yield Finding(
                "clocks_differ",
                f"the clock of {site.name} is {skew_s:.0f} s {'ahead of' if own_low > high else 'behind'} that of "
                f"{usual.name}, so times and schedules are wrong",
                f"on {site.host or site.name}: timedatectl set-ntp true",
            )


# --- disks, devices and folders ---


def _disks(site: Site) -> Iterator[Finding]:
    """The texts name the host, so that its nodes give the same findings."""
    if site.facts is None or site.is_client:
        return
    state, temporary, member, where = site.facts.state, site.facts.temporary, site.member, f"on {site.host}"
    move_state = "stop its nodes, move the folder to a local disk, and name that in MESHFLOW_STATE_DIR"
    move_temporary = "start its nodes with TMPDIR on a local disk, such as TMPDIR=/var/tmp"
    keeps_store = member is None or member.replica is not None or state.path in member.store
    yield from _space(state, f"the state folder {state.path} {where}", move_state)
    is_for_jobs = member is not None and (member.pools or DURATION in total_of(member))
    if state.network and not is_for_jobs:
        text = f"the state folder {state.path} {where} is on {state.network}, which is slow, and can keep no replica"
        yield Finding("state_on_network", text, f"unless batch jobs must share it: {move_state}")
    if state.is_in_memory and keeps_store:
        text = f"the state folder {state.path} {where} is in memory, so its store is lost when the host restarts"
        yield Finding("state_in_memory", text, move_state)
    if site.runs_tasks and temporary.is_in_memory:
        text = f"TMPDIR ({temporary.path}) {where} is in memory, so the files of steps take the memory of tasks"
        yield Finding("tmpdir_in_memory", text, move_temporary)
    elif site.runs_tasks:
        yield from _space(temporary, f"TMPDIR ({temporary.path}) {where}", move_temporary)


def _space(disk: Disk, what: str, move: str) -> Iterator[Finding]:
    if disk.problem:
        yield Finding("disk_unusable", f"{what} cannot be used: {disk.problem}", move)
    elif disk.free_bytes < MIN_FREE_BYTES:
        free = size_text(disk.free_bytes >> 20 << 20)
        yield Finding("disk_full", f"{what} has {free} free", f"make room for at least {size_text(MIN_FREE_BYTES)}")


def _memory(site: Site) -> Iterator[Finding]:
    keeps_store = site.member is not None and site.member.has_store and site.member.store.startswith("sqlite")
    if keeps_store and site.runs_tasks and site.facts and site.facts.dies_with_tasks:
        text = f"a task that fills the memory of {site.name} quickly ends this node too, which keeps the store"
        yield Finding("store_dies_with_tasks", text, "keep the store on a node without tasks, or in MongoDB")


def _gpus(site: Site) -> Iterator[Finding]:
    if site.facts is None or not site.runs_tasks:
        return
    gpus, offered = site.facts.gpus, total_of(site.member).get(GPUS, 0) if site.member else 0
    if gpus.problem:
        remedy = "repair the driver until `nvidia-smi -L` works; without GPUs, set CUDA_VISIBLE_DEVICES to nothing"
        yield Finding("gpu_driver", f"the GPUs of {site.host} cannot be used: {gpus.problem}", remedy)
    elif gpus.unknown:
        text = f"CUDA_VISIBLE_DEVICES of {site.name} names {listed(gpus.unknown)}, which {site.host} does not have"
        yield Finding("gpu_missing", text, "set it to devices that `nvidia-smi -L` lists, and restart the node")
    elif gpus.count is not None and gpus.count < offered:
        text = f"{site.name} offers {offered} GPUs, but {site.host} has only {gpus.count} now"
        yield Finding("gpu_missing", text, "restart the node, which then offers those that are left")


def _folder(path: str, sites: Sequence[Site], *, is_named: bool) -> Iterator[Finding]:
    states = [(site.facts.folders[path], site) for site in sites if site.facts and path in site.facts.folders]
    if not is_named and not any(state.exists for state, _ in states):
        return  # The user has removed the volume of an earlier run.
    mount = f"mount the same network disk at {quote(path)} on each host"
    for problem, failing in _grouped((state.problem, site) for state, site in states if state.problem).items():
        yield Finding("folder_missing", f"{_names(failing)} cannot read {path}: {problem}", mount)
    marks = [state.mark for state, _ in states if state.mark]
    readers = [site for state, site in states if not state.problem and site.contacts]
    views = _grouped((tuple(mark in site.contacts.marks for mark in marks), site) for site in readers if site.contacts)
    if len(views) > 1:
        groups = listed(  # Nodes that see no mark have written none, so they may not share theirs either.
            f"{'one' if any(seen) or len(group) == 1 else 'one or more'} on {_names(group)}"
            for seen, group in views.items()
        )
        yield Finding("folder_not_shared", f"{path} is not shared: there is {groups}", mount)
    elif marks and (barred := [site for state, site in states if site.runs_tasks and not state.mark + state.problem]):
        text = f"{_names(barred)} may not write to {path}, as others may"
        yield Finding("folder_read_only", text, "give the user of the node the right to write there")
