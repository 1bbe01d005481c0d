CREATE TABLE sales (seat integer PRIMARY KEY, order_id text NOT NULL UNIQUE);

CREATE FUNCTION sell(new_order text, seats integer) RETURNS void LANGUAGE sql AS $$
  LOCK TABLE sales IN EXCLUSIVE MODE;
  INSERT INTO sales SELECT coalesce(max(seat), 0) + 1, new_order FROM sales HAVING coalesce(max(seat), 0) < seats
    ON CONFLICT (order_id) DO NOTHING;
$$;
