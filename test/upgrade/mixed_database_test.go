package upgrade

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/control/view"
	"github.com/unum-os/unum/test/harness"
)

// database is the application in testdata/pool: PostgreSQL in a container, and on each server node a container that commits
// rows through a connection pool. Two of the three connections thus cross nodes.
type database struct {
	registry harness.DebianRegistry
	lab      *mixedLab
	clients  []*progress // in the order of servers
	first    string      // what instances returned at the start
}

func (d *database) start(m *mixedLab) {
	d.lab = m
	// A path outside /unum would keep all replicas on one node.
	m.Must("n1", "cp -r "+harness.OnMachine(m.T, `printf %s "$PWD/testdata/pool"`)+" /unum && cd /unum/pool && mkdir out && touch out/n1 out/n2 out/n3")
	for _, n := range servers {
		d.clients = append(d.clients, m.followScript("pool-"+n, n, "exec tail -n +1 -f -s 0.1 /unum/pool/out/"+n))
	}
	use := d.registry.Serve(m.Cluster)
	for _, image := range harness.TicketImages { // each within harness.HangLimit
		m.Must("n1", use+"UNUM image pull -q $REGISTRY/"+image)
	}
	m.Must("n1", use+"echo sesame | UNUM secret set pool-password && UNUM apply /unum/pool/compose.yaml")
	for _, c := range d.clients {
		c.awaitAfter(m.T, time.Now())
	}
	d.first = d.instances()
	m.T.Log("the application: ", d.first)
}

// instances describes what a restart of any container would change.
func (d *database) instances() string {
	var jobs []string
	for _, service := range []string{"pool-db", "pool-client"} {
		for _, r := range d.lab.AwaitService("n1", service, "running", func(s view.ServiceJSON) bool { return s.State == "running" }).Replicas {
			jobs = append(jobs, fmt.Sprintf("%s is job %d on %s", service, r.Job, r.Node))
		}
	}
	slices.Sort(jobs)
	return strings.Join(jobs, ", ") + "; PostgreSQL started at " + d.query("SELECT pg_postmaster_start_time()")
}

func (d *database) query(sql string) string {
	return strings.TrimSpace(d.lab.Must("n1", `UNUM service exec pool-db -- psql -U pool -At postgres -c "`+sql+`"`))
}

// forbidReconnects makes check fail if any client's connection breaks from now on.
func (d *database) forbidReconnects() {
	for _, c := range d.clients {
		c.takeRemarks() // of the first connection
	}
}

func (d *database) check(m *mixedLab) {
	m.Must("n1", "touch /unum/pool/out/stop")
	for i, c := range d.clients {
		count := c.awaitDone(m.T)
		if remarks := c.takeRemarks(); len(remarks) > 0 {
			m.T.Errorf("%s has lost its connection between two builds of this version:\n%s", c.name, strings.Join(remarks, "\n"))
		}
		got := d.query(fmt.Sprintf("SELECT count(*) FROM numbers WHERE node = '%s' AND number <= %d", servers[i], count))
		if got != fmt.Sprint(count) {
			m.T.Errorf("%s has committed %d rows, of which %s are stored", c.name, count, got)
		}
	}
	if now := d.instances(); now != d.first {
		m.T.Errorf("a container has restarted:\n%s\nwas\n%s", now, d.first)
	}
}
