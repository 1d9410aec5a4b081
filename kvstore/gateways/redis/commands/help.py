"""The HELP subcommand of each command that has subcommands."""

from functools import partial
from typing import Final

from kvstore.gateways.redis.core.command import NO_KEYS, CommandGroup
from kvstore.gateways.redis.core.replies import Reply
from kvstore.gateways.redis.core.transaction import RedisTransaction

group: Final = CommandGroup[RedisTransaction]("help")

_SUBCOMMANDS: Final = {
    "CLIENT": {
        "CACHING YES|NO": "Tracks the next command in OPTIN mode, or skips it in OPTOUT mode.",
        "GETNAME": "Returns this connection's name.",
        "GETREDIR": "Returns the id of the connection that gets the invalidations.",
        "ID": "Returns this connection's id.",
        "INFO": "Describes this connection.",
        "KILL <address> | <filter> <value> ...": "Closes connections by ID, ADDR, LADDR or TYPE.",
        "LIST [TYPE <type> | ID <id> ...]": "Describes this gateway's connections with your token.",
        "NO-EVICT ON|OFF": "Has no effect.",
        "REPLY ON|OFF|SKIP": "Turns replies on or off, or skips the next one.",
        "SETNAME <name>": "Names this connection.",
        "TRACKING ON|OFF [<option> ...]": "Announces changes of the keys that the client caches.",
        "TRACKINGINFO": "Describes what this connection tracks.",
        "UNBLOCK <id> [TIMEOUT|ERROR]": "Ends the blocking command of another connection.",
    },
    "COMMAND": {
        "COUNT": "Returns the number of commands.",
        "DOCS [<command> ...]": "Returns the group of each command.",
        "GETKEYS <command> <argument> ...": "Returns the arguments that are keys.",
        "INFO [<command> ...]": "Returns the arity, flags and key positions of each command.",
        "LIST": "Returns the names of all commands.",
    },
    "CONFIG": {
        "GET <pattern> ...": "Returns the settings whose names match.",
        "RESETSTAT": "Resets this gateway's statistics in INFO.",
        "SET <name> <value> ...": "Changes settings.",
    },
    "FUNCTION": {"FLUSH [ASYNC|SYNC]": "Has no effect, because kvstore has no functions."},
    "MEMORY": {"USAGE <key> [SAMPLES <count>]": "Estimates the bytes that one replica stores."},
    "OBJECT": {"REFCOUNT <key>": "Returns 1 if the key exists."},
    "PUBSUB": {
        "CHANNELS [<pattern>]": "Lists the channels that have subscribers.",
        "NUMPAT": "Counts the patterns that have subscribers.",
        "NUMSUB [<channel> ...]": "Counts each channel's subscribers.",
        "SHARDCHANNELS [<pattern>]": "As CHANNELS, for shard channels.",
        "SHARDNUMSUB [<channel> ...]": "As NUMSUB, for shard channels.",
    },
    "SCRIPT": {
        "EXISTS <sha1> ...": "Returns 1 for each script that is loaded.",
        "FLUSH [ASYNC|SYNC]": "Removes all loaded scripts.",
        "KILL": "Stops and undoes your slow scripts on this gateway.",
        "LOAD <script>": "Stores a script for EVALSHA, and returns its SHA-1.",
    },
    "SLOWLOG": {
        "GET [<count>]": "Returns the newest slow commands: 10 by default, or all for -1.",
        "LEN": "Returns the number of entries.",
        "RESET": "Removes all entries.",
    },
    "XGROUP": {
        "CREATE <key> <group> <id>|$ [MKSTREAM] [ENTRIESREAD <count>]": "Adds a group.",
        "CREATECONSUMER <key> <group> <consumer>": "Adds a consumer.",
        "DELCONSUMER <key> <group> <consumer>": "Removes a consumer and its pending entries.",
        "DESTROY <key> <group>": "Removes a group, with its consumers and pending entries.",
        "SETID <key> <group> <id>|$ [ENTRIESREAD <count>]": "Makes a group continue after an id.",
    },
    "XINFO": {
        "CONSUMERS <key> <group>": "Describes the consumers of a group.",
        "GROUPS <key>": "Describes the groups of a stream.",
        "STREAM <key> [FULL [COUNT <count>]]": "Describes a stream.",
    },
}


async def _help(command: str, _txn: RedisTransaction, _arguments: list[bytes]) -> Reply:
    lines: list[Reply] = [f"{command} <subcommand> [<argument> ...], where <subcommand> is one of:"]
    for usage, summary in (_SUBCOMMANDS[command] | {"HELP": "Returns this text."}).items():
        lines += [usage, f"    {summary}"]
    return lines


for _command in _SUBCOMMANDS:
    group.command(f"{_command} HELP", 2, keys=NO_KEYS)(partial(_help, _command))
