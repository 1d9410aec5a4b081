"""The settings of one node, and the rules between them. settings_fields.py lists them."""

from typing import Final, Self

from pydantic import model_validator

from kvstore.server.node.settings.settings_fields import INITIAL_NODES_MAX, SettingsFields

LOG_BATCH_BYTES_MAX: Final = 256 << 20
"""The largest single write to the commit log, far more than any round produces."""


class NodeSettings(SettingsFields):
    """The immutable settings of a node, validated individually and against each other."""

    @model_validator(mode="after")
    def _check_consistency(self) -> Self:
        """Raises ValueError if settings that are valid individually conflict with each other."""
        _check_cluster(self)
        _check_peer_via(self)
        _check_timers(self)
        _check_sizes(self)
        _check_tls(self)
        return self


def _check_peer_via(settings: SettingsFields) -> None:
    """Raises ValueError if `peer_via` names a node that is not an initial node."""
    names = ", ".join(settings.initial_nodes)
    unknown_nodes = [node for node in settings.peer_via if node not in settings.initial_nodes]
    if unknown_nodes:
        raise ValueError(
            f"peer-via names {', '.join(unknown_nodes)}, not in initial-nodes ({names}): it can"
            " only name initial nodes"
        )


def _check_cluster(settings: SettingsFields) -> None:
    """Checks that the node either founds a cluster or joins one."""
    names = ", ".join(settings.initial_nodes)
    if settings.auto_join:
        _check_auto_join(settings)
    elif settings.join:
        if names:
            raise ValueError(
                "initial-nodes founds a cluster, and join joins a running one: give one of the two"
            )
    elif not names:
        raise ValueError(f"initial-nodes names 0 nodes; the limit is 1 to {INITIAL_NODES_MAX}")
    elif settings.node_id not in settings.initial_nodes:
        raise ValueError(
            f"node-id {settings.node_id} is not in initial-nodes ({names}): add it there, or give "
            "this node one of those names"
        )
    elif settings.advertise:
        raise ValueError(
            f"advertise is {settings.advertise}, but applies only with join: initial-nodes has the"
            " address of this node"
        )


def _check_auto_join(settings: SettingsFields) -> None:
    if not settings.initial_nodes:
        raise ValueError("auto-join needs initial-nodes: give every node the same list")
    own = settings.initial_nodes.get(settings.node_id)
    if own and settings.advertise not in ("", own):
        raise ValueError(
            f"advertise is {settings.advertise}, but initial-nodes gives this node the address"
            f" {own}: make them equal"
        )


def _check_tls(settings: SettingsFields) -> None:
    files = {"cert": settings.tls_cert, "key": settings.tls_key, "ca": settings.tls_ca}
    missing = [f"tls-{name}" for name, file in files.items() if file is None]
    if settings.tls != "off" and 0 < len(missing) < len(files):
        raise ValueError(
            f"{' and '.join(missing)} is missing: nodes need all three files of TLS, or none"
        )
    if settings.tls in ("optional", "required") and missing:
        raise ValueError(
            f"tls is {settings.tls}, which needs tls-cert, tls-key and tls-ca: `kvstore certs"
            " create` makes such files"
        )

    if settings.auth == "on" and (settings.tls_files is None or settings.tls == "optional"):
        raise ValueError(
            "auth is on, which needs tls required: otherwise others can read tokens in transit,"
            " and impersonate nodes"
        )


def _check_timers(settings: SettingsFields) -> None:
    if settings.heartbeat_ms < settings.tick_ms:
        raise ValueError(
            f"heartbeat-ms is {settings.heartbeat_ms}; it must be at least tick-ms, "
            f"{settings.tick_ms}"
        )
    if settings.election_timeout_ms_min < 3 * settings.heartbeat_ms:
        raise ValueError(
            f"election-timeout-ms begins at {settings.election_timeout_ms_min}; it must be at "
            f"least three times heartbeat-ms, {3 * settings.heartbeat_ms}, or one late heartbeat "
            "triggers an election"
        )
    if settings.election_timeout_ms_max < settings.election_timeout_ms_min + 2 * settings.tick_ms:
        raise ValueError(
            f"election-timeout-ms ends at {settings.election_timeout_ms_max}; it must be at least "
            f"{settings.election_timeout_ms_min + 2 * settings.tick_ms} (its minimum plus two"
            f" ticks), "
            "or elections tie"
        )


def _check_sizes(settings: SettingsFields) -> None:
    batch = settings.limits.batch_bytes_max
    for name, value, minimum in (
        ("commit-log-segment-bytes", settings.commit_log_segment_bytes, 2 * batch),
        ("pending-bytes-max", settings.pending_bytes_max, 2 * batch),
    ):
        if value < minimum:
            raise ValueError(
                f"{name} is {value}; with value-bytes-max {settings.value_bytes_max} it must be at "
                f"least {minimum}"
            )
    minimum = 3 * settings.commit_log_segment_bytes + LOG_BATCH_BYTES_MAX
    if 0 < settings.commit_log_bytes_max < minimum:
        raise ValueError(
            f"commit-log-bytes-max is {settings.commit_log_bytes_max}; with"
            f" commit-log-segment-bytes {settings.commit_log_segment_bytes} it must be at least"
            f" {minimum}, or 0 for no bound"
        )
