async function follow(urls, after, show, options = () => ({})) {
    for (let attempt = 0; ; attempt++) {
        const [url, stop] = [new URL(urls[attempt % urls.length], location), new AbortController()];
        url.searchParams.set("after", after);
        let [watchdog, rest] = [setTimeout(() => stop.abort(), 12000), ""];
        try {
            const response = await fetch(url, { ...(await options()), signal: stop.signal });
            if (!response.ok) throw new Error(`status ${response.status}`);
            const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
            for (let chunk; !(chunk = await reader.read()).done; ) {
                clearTimeout(watchdog);
                watchdog = setTimeout(() => stop.abort(), 12000);
                const messages = (rest + chunk.value).split("\n\n");
                rest = messages.pop();
                for (const lines of messages.map(message => message.split("\n"))) {
                    const { event, id, data } = Object.fromEntries(lines.map(it => it.split(/: (.*)/s)));
                    if (event === "behind") return location.reload();
                    after = id ?? after;
                    if (!event) show(JSON.parse(data));
                }
            }
        } catch (error) {
            console.warn(`${url}: ${error}`);
        }
        clearTimeout(watchdog);
        stop.abort();
        await new Promise(resume => setTimeout(resume, 1000));
    }
}
