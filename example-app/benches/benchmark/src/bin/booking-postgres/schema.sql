CREATE TABLE bookings (
    id bigserial PRIMARY KEY, customer text, room text, starts bigint, ends bigint, paid bool, expires timestamptz
);
CREATE INDEX ON bookings (room, starts);
CREATE INDEX ON bookings (customer, id);
CREATE INDEX ON bookings (expires);
CREATE TABLE changes (number bigserial PRIMARY KEY, room text, starts bigint, ends bigint, busy bool);
CREATE TABLE keys (
    customer text, key text, request bigint, status int, body text, created timestamptz,
    PRIMARY KEY (customer, key)
);

-- Returns the response to a booking. A retry gets the stored one.
CREATE FUNCTION hold(
    _customer text, _key text, _room text, _from bigint, _to bigint, _seconds int, OUT _status int, OUT _body text
) LANGUAGE plpgsql AS $$
DECLARE
    _request bigint := hashtextextended(concat_ws(' ', _room, _from, _to, _seconds), 0);
    _first bigint;
    _id bigint;
BEGIN
    -- This also makes a retry wait for its first attempt.
    PERFORM pg_advisory_xact_lock(hashtext(_room));
    SELECT request, status, body INTO _first, _status, _body FROM keys WHERE customer = _customer AND key = _key;
    IF FOUND THEN
        IF _first <> _request THEN
            _status := 422;
            _body := '{"error":"key_reused"}';
        END IF;
        RETURN;
    END IF;
    IF (SELECT ends FROM bookings WHERE room = _room AND starts < _to ORDER BY starts DESC LIMIT 1) > _from THEN
        _status := 409;
        _body := '{"error":"conflict"}';
    ELSE
        INSERT INTO bookings VALUES (DEFAULT, _customer, _room, _from, _to, false, now() + _seconds * interval '1s')
            RETURNING id INTO _id;
        INSERT INTO changes VALUES (DEFAULT, _room, _from, _to, true);
        _status := 201;
        _body := json_build_object(
            'id', _id, 'customer', _customer, 'room', _room, 'from', _from, 'to', _to, 'paid', false
        );
    END IF;
    INSERT INTO keys VALUES (_customer, _key, _request, _status, _body, now());
END $$;
