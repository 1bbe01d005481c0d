package volumeio

import (
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/control/api"
)

func TestWriters(t *testing.T) {
	service := func(name string, replicas int, mount string, volumes ...string) *api.Service {
		return &api.Service{Name: name, Replicas: make([]*api.ServiceReplica, replicas), Volumes: volumes, Spec: &api.ServiceSpec{Mounts: []string{mount}}}
	}
	services := []*api.Service{service("named", 1, "v:/v", "v"), service("stopped", 0, "v:/v", "v"), service("reader", 1, "v:/v:ro", "v"),
		service("declared", 1, "/srv:/v", "db._data"), service("inside", 1, "/unum/a/b/c:/v"), service("above", 1, "/unum/a:/v"), service("local", 1, "/srv:/v")}
	for _, state := range []string{"failed", "completed"} { // between two crashes, and at rest
		s := service(state, 0, "v:/v", "v")
		s.Wanted, s.State, services = 1, state, append(services, s)
	}
	disks := []string{"/unum/a/b/disk"}
	vms := []*api.VM{{Name: "on", State: "running", Disks: disks}, {Name: "off", State: "stopped", Disks: disks}}
	volumes := []*api.Volume{{Mount: []byte("/unum")}, {Mount: []byte("/unum/a/b")}}
	for dir, want := range map[string]string{"/unum": "named declared above failed", "/unum/a/b": "inside above on"} {
		if got := strings.Join(writers(services, vms, volumes, dir), " "); got != want {
			t.Errorf("%s: %s; want %s", dir, got, want)
		}
	}
}
