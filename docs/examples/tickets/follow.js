function follow(urls, after, show) {
    const url = new URL(urls[0], location);
    url.searchParams.set("after", after);
    const events = new EventSource(url);
    let watchdog = setTimeout(moveOn, 12000);
    function heard(message) {
        after = message.lastEventId;
        clearTimeout(watchdog);
        watchdog = setTimeout(moveOn, 12000);
    }
    function moveOn() {
        events.close();
        clearTimeout(watchdog);
        setTimeout(follow, 1000, [...urls.slice(1), urls[0]], after, show);
    }
    events.onmessage = message => (heard(message), show(JSON.parse(message.data)));
    events.addEventListener("position", heard);
    events.addEventListener("behind", () => location.reload());
    events.onerror = moveOn;
}
