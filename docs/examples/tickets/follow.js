function follow(urls, after, show) {
    const events = new EventSource(after === null ? urls[0] : `${urls[0]}?after=${after}`);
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
    events.addEventListener("failure", message => console.warn(JSON.parse(message.data)));
    events.onerror = moveOn;
}
