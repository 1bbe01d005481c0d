package harness

import (
	"bytes"
	"fmt"
	"net/netip"
	"os"
	"strings"
	"sync"
	"time"
)

// AccessKey is what unum key create prints.
type AccessKey struct{ ID, Secret string }

// CreateKey creates an access key for a user.
func (c *Cluster) CreateKey(node, user string) (k AccessKey) {
	c.T.Helper()
	c.Decode(node, "UNUM key create --json "+user, &k)
	return k
}

// GatewayCA is the file with the certificate that S3 and WebDAV clients must trust.
const GatewayCA = "/unum/gateway-ca.pem"

// SaveGatewayCA writes the file GatewayCA.
func (c *Cluster) SaveGatewayCA(node string) {
	c.T.Helper()
	c.Must(node, "UNUM share certificate > "+GatewayCA)
}

// Curl returns a command that makes a WebDAV request with the key and prints its status.
func (k AccessKey) Curl(args string) string {
	return fmt.Sprintf("curl -s --noproxy '*' --cacert %s -u %s:%s -o /dev/null -w '%%{http_code}\\n' %s", GatewayCA, k.ID, k.Secret, args)
}

// FloatingLab is a lab of three with a floating address.
type FloatingLab struct {
	*Cluster
	Addr string
}

// WatchAddress chooses a free address, samples all nodes, and fails the test if two have it at once.
func WatchAddress(c *Cluster) FloatingLab {
	t, a := c.T, c.LabNodes()[0].Addr.As4()
	a[3] = 241
	f := FloatingLab{c, netip.AddrFrom4(a).String()}
	var sampler sync.WaitGroup
	t.Cleanup(sampler.Wait)
	sampler.Go(func() {
		for tick := time.Tick(10 * time.Millisecond); t.Context().Err() == nil; <-tick {
			// One round may see both ends of a hand-over, but the next cannot see it again.
			if first := f.Holders(); len(first) > 1 && len(f.Holders()) > 1 {
				t.Errorf("%v have the address at once", first)
				return
			}
		}
	})
	return f
}

// Holders asks the nodes' kernels which of them have the address.
func (f FloatingLab) Holders() (names []string) {
	for _, n := range f.LabNodes() {
		if routes, _ := os.ReadFile(fmt.Sprintf("/proc/%d/net/fib_trie", n.Proc.Pid)); bytes.Contains(routes, []byte(" "+f.Addr+"\n")) {
			names = append(names, n.Name)
		}
	}
	return names
}

// Holder waits until a node other than not has the address.
func (f FloatingLab) Holder(not string) (name string) {
	f.T.Helper()
	if !HoldsOften(time.Minute, func() bool {
		name = strings.Join(f.Holders(), ",")
		return name != "" && name != not
	}) {
		f.T.Fatalf("no node but %q has the address", not)
	}
	return name
}
