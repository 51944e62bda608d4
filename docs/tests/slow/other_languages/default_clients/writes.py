import json, os, urllib.request

for number in range(1000):
    body = json.dumps({"type": "hold", "seat": f"python{number}", "seconds": 600}).encode()
    headers = {"authorization": "Bearer ada-token", "content-type": "application/json", "idempotency-key": f"python{number}"}
    with urllib.request.urlopen(urllib.request.Request(os.environ["URL"], body, headers)) as response:
        assert json.load(response) == {"type": "held"}
