// Package metric provides shared metric types and the HTTP endpoint that Prometheus scrapes.
//
// Each package defines its metrics in its metrics.go, mostly as atomics or existing values that are
// read at scrape time. Each node has its own registry, because tests run several nodes in one
// process. Names have the form unum_<part>_<thing>_<unit>. Labels come from small fixed sets, never
// from a path, user or job. docs/reference/metrics.md lists all metrics.
//
// Invariants: the endpoint serves only GET /metrics, exposes no secrets, and limits the duration
// and number of connections.
//
// Failure: if the endpoint cannot listen on its address, it keeps retrying. Meanwhile Err returns
// the reason, which the node reports as a health condition.
package metric
