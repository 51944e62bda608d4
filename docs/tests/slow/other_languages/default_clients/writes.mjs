for (let number = 0; number < 1000; number++) {
    const body = JSON.stringify({ type: "hold", seat: `node${number}`, seconds: 600 });
    const headers = { authorization: "Bearer ada-token", "content-type": "application/json", "idempotency-key": `node${number}` };
    const output = await (await fetch(process.env.URL, { method: "POST", headers, body })).text();
    if (!output.includes('"held"')) throw new Error(output);
}
