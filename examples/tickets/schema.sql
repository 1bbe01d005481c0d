CREATE TABLE sales (seat integer PRIMARY KEY, order_id text NOT NULL UNIQUE);

CREATE FUNCTION sell(new_order text, seats integer) RETURNS void LANGUAGE sql AS $$
  SELECT pg_advisory_xact_lock(1); -- one sale at a time
  INSERT INTO sales SELECT coalesce(max(seat), 0) + 1, new_order FROM sales HAVING coalesce(max(seat), 0) < seats
    ON CONFLICT (order_id) DO NOTHING;
$$;
