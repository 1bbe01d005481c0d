package node

import "github.com/unum-os/unum/internal/service/engine"

// openEngine builds the read-only Docker Engine API for this node's containers.
func openEngine(s *serverParts) (feature, error) {
	daemon := &engine.Daemon{RPC: s.ep, State: s.state, Endpoints: &s.provided.endpoints.Current, Home: s.job.home, Manager: s.job.manager}
	daemon.Register()
	server := &engine.Server{Self: s.id, ClusterID: s.file.Cluster, Cluster: daemon, Log: s.log("engine")}
	return feature{parts: []part{{"engine", server.Run}}}, nil
}
