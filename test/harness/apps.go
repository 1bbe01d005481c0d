package harness

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/job/rootfs/registry/registrytest"
)

// debianImages are the settings of the images of test/testdata/apps/build.
var debianImages = map[string]v1.Config{
	"wordpress": {StopSignal: "SIGWINCH"},
	"mariadb":   {Volumes: map[string]struct{}{"/var/lib/mysql": {}}},
	"runit": {StopSignal: "SIGCONT", Volumes: map[string]struct{}{"/var/lib/redis": {}},
		Healthcheck: &v1.HealthConfig{Test: []string{"CMD", "redis-cli", "ping"}, Interval: time.Second, StartPeriod: time.Minute}},
	"postgres": {StopSignal: "SIGINT", Volumes: map[string]struct{}{"/var/lib/postgresql/data": {}},
		Env: []string{"PGDATA=/var/lib/postgresql/data", "PATH=/usr/lib/postgresql/15/bin:/usr/bin"}},
}

// DebianRegistry serves images that are built from Debian's packages.
type DebianRegistry struct{ *registrytest.Registry }

// BuildImages builds the images NAME:TAG. A test calls it before testenv.ParallelAfterSetup, because the first build keeps
// the machine busy.
func BuildImages(t *testing.T, refs ...string) DebianRegistry {
	NeedRoot(t)
	testenv.Program(t, "debootstrap")
	testenv.Program(t, "runc")
	reg := registrytest.Start(t, t.TempDir())
	for _, ref := range refs {
		name, tag, _ := strings.Cut(ref, ":")
		said := strings.Fields(OnMachine(t, `../testdata/apps/build "$1"`, name))
		files, err := os.ReadFile(said[len(said)-1])
		if err != nil {
			t.Fatal(err)
		}
		top := OnMachine(t, `install "../testdata/apps/entrypoints/$2" "$1/entrypoint"; echo "$3" > "$1/tag"; tar -C "$1" -c entrypoint tag`, t.TempDir(), name, tag)
		config := debianImages[name]
		config.Entrypoint = []string{"/entrypoint"}
		reg.Push(ref, reg.Image(runtime.GOARCH, config, files, []byte(top)))
	}
	return DebianRegistry{reg}
}

// Serve starts the registry on n1's loopback address, and returns the commands that let a shell there use it.
func (r DebianRegistry) Serve(c *Cluster) string { return r.ServeOn(c, "n1") }

// ServeOn is Serve on another node.
func (r DebianRegistry) ServeOn(c *Cluster, node string) string {
	use := "export DOCKER_CONFIG=/run/docker-login REGISTRY=" + r.Host + "; "
	c.Must(node, "set -e; setsid -f docker-registry serve "+r.Config+" >/dev/null 2>&1; "+use+`until curl -s --noproxy '*' http://$REGISTRY/; do sleep 0.05; done
		echo `+registrytest.Password+" | UNUM image login $REGISTRY -u "+registrytest.User+"; chmod -R a+rX $DOCKER_CONFIG")
	return use
}

// TicketImages are the images of examples/tickets.
var TicketImages = []string{"postgres:15", "python:3.11-slim"}

// Crowd buys seats through all nodes of a lab.
type Crowd struct {
	T     *testing.T
	Nodes []LabNode
	Web   http.Client

	Mu        sync.Mutex
	Confirmed map[int]string // orders by seat
	Latest    time.Time
	Longest   time.Duration // between two sales
}

// Ask sends a request to the shop through a node, and reports whether the status was 200.
func (cr *Crowd) Ask(node int, method, path string) (body []byte, ok bool) {
	req, _ := http.NewRequest(method, fmt.Sprintf("http://%s:8080%s", cr.Nodes[node%len(cr.Nodes)].Addr, path), nil)
	resp, err := cr.Web.Do(req)
	if err != nil {
		return nil, false
	}
	defer resp.Body.Close()
	body, err = io.ReadAll(resp.Body)
	return body, err == nil && resp.StatusCode == http.StatusOK
}

// Buy places one order after another, and repeats a failed one at the next node.
func (cr *Crowd) Buy(ctx context.Context, buyer int) {
	for n, node, tick := 0, buyer, time.Tick(time.Second); ctx.Err() == nil; <-tick {
		order, seat := fmt.Sprintf("%d-%d", buyer, n), 0
		body, ok := cr.Ask(node, "POST", "/buy/"+order)
		if !ok {
			node++
			continue
		}
		n++
		cr.Mu.Lock()
		if _, err := fmt.Sscanf(string(body), "seat %d\n", &seat); err != nil || cr.Confirmed[seat] != "" {
			cr.T.Errorf("order %s got %q; that seat was sold to %q", order, body, cr.Confirmed[seat])
		}
		cr.Confirmed[seat], cr.Longest, cr.Latest = order, max(cr.Longest, time.Since(cr.Latest)), time.Now()
		cr.Mu.Unlock()
	}
}

// Sold returns the number of confirmed orders.
func (cr *Crowd) Sold() int {
	cr.Mu.Lock()
	defer cr.Mu.Unlock()
	return len(cr.Confirmed)
}
