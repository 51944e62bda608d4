#!/usr/bin/env python3
"""Records a fixture with the programs of a release. See ../README.md.

    record.py first-store|store|continued-store|shards|restored-shards BIN_DIR FILE
    record.py pack DIRECTORY FILE
"""
import base64, json, pathlib, re, shutil, subprocess, sys, tempfile, time, urllib.error, urllib.request

KIND, SOURCE, FILE = sys.argv[1:]
IS_SHARDED = KIND.endswith("shards")
ADDRESS = "127.0.0.1:26801"
checks = []


def pack(directory):
    with open(FILE, "x") as out:
        for path in sorted(directory.rglob("*")):
            if path.is_file() and path.name != "LOCK":
                print(f"/{path.relative_to(directory)}", file=out)
                if path.suffix == ".json":
                    out.writelines(f"|{line}\n" for line in path.read_text().splitlines())
                    continue
                if path.suffix == ".jsonl":
                    out.writelines(f"|{line}\n0a\n" for line in path.read_text().splitlines())
                    continue
                data, done = path.read_bytes(), 0
                for run in re.finditer(rb"(.)\1{23,}", data, re.S):
                    print(data[done:run.start()].hex(), f"{run[1].hex()}*{len(run[0])}", file=out)
                    done = run.end()
                print(data[done:].hex(), file=out)


def unpack(fixture, directory):
    for line in fixture.read_text().splitlines():
        if line.startswith("/"):
            path = directory / line[1:]
            path.parent.mkdir(parents=True, exist_ok=True)
            continue
        runs = [] if line.startswith("|") else [(word + "*1").split("*") for word in line.split()]
        with open(path, "ab") as out:
            out.writelines(bytes.fromhex(run[0]) * int(run[1]) for run in runs)


def send(path, body, headers={}):
    request = urllib.request.Request(f"http://{ADDRESS}{path}", json.dumps(body).encode(), {"content-type": "application/json", **headers})
    try:
        return json.load(urllib.request.urlopen(request))
    except urllib.error.HTTPError as error:
        return json.load(error)


def check(path, body, headers={}):
    """Sends a request that the test repeats, and that must have the same response then."""
    checks.append({"path": path, "headers": headers, "body": body, "response": send(path, body, headers)})


def in_session(headers={}, path="/raft/session"):
    session, numbers = str(send(path, {}, headers)["session"]), iter(range(1, 1000))
    return lambda path, body: check(path, body, {**headers, "raft-session": session, "raft-sequence": str(next(numbers))})


def raftctl(*words):
    subprocess.run([f"{SOURCE}/raftctl", "--node", ADDRESS, *words], check=True)


def snapshot(number):
    for group in range(3) if IS_SHARDED else [0]:
        print(send("/raft/admin/snapshot" if KIND == "first-store" else "/raft/v1/snapshot", {}, {"raft-group": str(group)}))
    time.sleep(0.5)
    for path in (root / "data").rglob("*.snap"):
        copy = root / f"snapshot-{number}" / path.relative_to(root / "data")
        copy.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(path, copy)


def kv(key, **more):
    encode = lambda name, value: base64.b64encode(value.encode()).decode() if name in ("key", "value", "range_end") else value
    return {name: encode(name, value) for name, value in {"key": key, **more}.items()}


def store():
    write = in_session()
    put = lambda key, value, **more: {"request_put": kv(key, value=value, **more)}
    nested = lambda *operations: {"request_txn": {"success": operations}}
    write("/v3/kv/compaction", {"revision": 0})
    for key in "abcab":
        write("/v3/kv/put", kv(key, value=f"{key} {len(checks)}", prev_kv=True))
    snapshot(1)
    write("/v3/kv/compaction", {"revision": 0})
    write("/v3/kv/txn", {"success": [put("z", "1"), {"request_delete_range": kv("c", prev_kv=True)}, put("d", "2")]})
    write("/v3/kv/put", kv("a", ignore_value=True, ignore_lease=True))
    write("/v3/kv/compaction", {"revision": 7})
    for target, operand, result in [("VERSION", {"version": 3}, "EQUAL"), ("CREATE", {"create_revision": 1}, "GREATER"), ("MOD", {"mod_revision": 8}, "LESS"),
                                    ("VALUE", {"value": "x"}, "NOT_EQUAL"), ("LEASE", {"lease": 4}, "LESS")]:
        read = kv("a", range_end="zz", limit=2, sort_order="DESCEND", sort_target=target.replace("LEASE", "KEY"))
        write("/v3/kv/txn", {"compare": [kv("a", target=target, result=result, **operand)],
                             "success": [put("y", target), nested(put("e", result), {"request_range": read})], "failure": [put("f", target)]})
    snapshot(2)
    write("/v3/kv/put", kv("missing", ignore_value=True))
    write("/v3/kv/put", kv("a", lease=99))
    write("/v3/kv/compaction", {"revision": 999})
    write("/v3/kv/txn", {"success": [put("undone", "1"), {"request_range": kv("a", revision=2)}]})
    write("/v3/kv/deleterange", kv("d", range_end="f", prev_kv=True))
    if KIND == "first-store":
        # Later releases reject these: a put and a delete of one key, too many operations, too large a response.
        send("/v3/kv/txn", {"success": [nested(put("b", "gone"), put("g", "1")), nested({"request_delete_range": kv("b")})]})
        send("/v3/kv/txn", {"success": [put("h", "1")], "failure": [nested(*[nested()] * 100)] * 11})
        send("/v3/kv/put", kv("~", value="v" * 50_000))
        send("/v3/kv/txn", {"success": [put("i", "1")] + [{"request_range": kv("~")}] * 100})
    else:
        for lease in (7, 7, 8):
            write("/v3/lease/grant", {"ID": lease, "TTL": 100_000})
            write("/v3/kv/put", kv(f"leased {lease}", value="1", lease=lease))
        send("/v3/lease/keepalive", {"ID": 7})
        send("/v3/lease/timetolive", {"ID": 7, "keys": True})
        write("/v3/lease/revoke", {"ID": 8})
        send("/v3/maintenance/alarm", {"action": "ACTIVATE", "memberID": 1, "alarm": "CORRUPT"})
        send("/v3/maintenance/alarm", {"action": "DEACTIVATE", "memberID": 1, "alarm": "CORRUPT"})
        check("/v3/lease/leases", {})
    for revision in [*range(6, 20, 2), 7, 0]:
        check("/v3/kv/range", kv("a", range_end="zz", revision=revision))
    snapshot(3)
    if KIND == "store":
        raftctl("backup", "save", f"{root}/backup")


def continued_store():
    write = in_session()
    for key in "abcxyz":
        write("/v3/kv/put", kv(key, value="continued", prev_kv=True))
    snapshot(1)
    write("/v3/kv/deleterange", kv("x"))
    for revision in [12, 16, 20, 0]:
        check("/v3/kv/range", kv("a", range_end="zz", revision=revision))


def shards():
    writes = [in_session({"raft-shard": str(shard)}, "/raft/v1/session") for shard in range(4)]
    for key in "abcdef":
        for write in writes:
            write("/raft/v1/write", {"put": {"key": key, "value": key * 2}})
            if "error" in checks[-1]["response"]:
                checks.pop()
    snapshot(1)
    send("/raft/v1/write", {"delete": {"key": "b"}})
    send("/raft/v1/write", {"transaction": {"expect": {"a": "aa", "a/2": None}, "set": {"a": None, "a/2": "x"}}})
    for shard, group in ["02", "11", "22", "31"]:
        raftctl("shard", "move", shard, group)
    time.sleep(3)
    snapshot(2)
    send("/raft/v1/write", {"put": {"key": "g", "value": "last"}})
    for key in [*"abcdefg", "a/2"]:
        check("/raft/v1/query", {"get": {"key": key}})
    snapshot(3)


if KIND == "pack":
    sys.exit(pack(pathlib.Path(SOURCE)))
with tempfile.TemporaryDirectory() as root:
    root = pathlib.Path(root)
    serve = ["serve-sharded", "--groups", "2", "--shards", "4"] if IS_SHARDED else ["serve"]
    start = [f"{SOURCE}/example-app", *serve, "--node-id", "1", "--data", root / "data", "--address", ADDRESS,
             "--members", f"1={ADDRESS}", "--segment-bytes", "131072"]
    if KIND == "continued-store":
        unpack(pathlib.Path(__file__).parent / "../fixtures/first-store.txt", root)
        for directory in root.glob("snapshot-*"):
            shutil.rmtree(directory)
    node = subprocess.Popen(start)
    try:
        time.sleep(6)
        shards() if IS_SHARDED else continued_store() if KIND == "continued-store" else store()
        if KIND == "restored-shards":
            raftctl("backup", "save", root / "backup")
            node.kill()
            node.wait()
            for directory in [root / "data", *root.glob("snapshot-*")]:
                shutil.rmtree(directory)
            node = subprocess.Popen([*start, "--restore", root / "backup"])
            time.sleep(6)
    finally:
        node.kill()
        node.wait()
    # A restored log begins with a snapshot.
    for path in list((root / "data").rglob("*.snap")) if KIND != "restored-shards" else []:
        path.unlink()
    (root / "checks.json").write_text("[" + ",\n".join(json.dumps(check, separators=",:") for check in checks) + "]")
    pack(root)
