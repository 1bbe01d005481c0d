package services

import (
	"fmt"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/job/rootfs/registry/registrytest"
	"github.com/unum-os/unum/test/harness"
)

const (
	// frontConfig makes nginx answer every name, so that a request that reaches it by mistake shows.
	frontConfig = `user root; daemon off; pid /run/nginx.pid; error_log stderr; events {}
http { access_log off; server { listen 80; listen 443 ssl http2; ssl_certificate /own.pem; ssl_certificate_key /own.key;
	location /who { return 200 "$remote_addr"; } location / { return 200 "nginx $scheme $host\n"; } } }`
	// applyFront takes the published address from $AT.
	applyFront = `echo "services: {nginx: {image: '$reg/front:1', restart: always, ports: ['${AT}80:80', '${AT}443:443']}}" > front.yaml; unum apply --name front front.yaml >&2; `
	createShop = "$zora service create shop --host " + shopHost + ":8000 --dir /unum/w/shop -- busybox httpd -f -p 8000 >&2; "
	// sendUDP prints the answer to a datagram to port 443.
	sendUDP = `timeout 2 bash -c 'exec 3<>/dev/udp/n2/443; echo quic >&3; head -c 5 <&3'`
)

// fetchVia begins a request that goes to a node, and prints the body of any response.
func fetchVia(node string) string {
	return "curl -sS --noproxy '*' -m 60 --connect-to ::" + node + ": --cacert roots.pem "
}

func TestOwnProxyBesideHostNames(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Services)
	for _, p := range []string{"runc", "openssl", "/usr/sbin/nginx"} {
		testenv.Program(t, p)
	}
	t.Parallel()
	c := harness.UpWithImages(t)
	c.Push("front:1", v1.Config{Cmd: []string{"/usr/sbin/nginx", "-e", "stderr", "-c", "/nginx.conf"}}, c.Layer(
		"add /usr/sbin/nginx; mkdir -p etc var/lib/nginx; echo root:x:0:0::/:/bin/sh > etc/passwd; echo root:x:0: > etc/group\n"+
			"cat > nginx.conf <<'END'\n"+frontConfig+"\nEND\n"+opensslPair("own", "DNS:own.test")+"; cp own.pem "+c.Home))
	c.Says("set -e; mkdir shop; echo shop > shop/index.html; unum https ca | cat - "+c.Home+"/own.pem > roots.pem; "+
		"echo "+registrytest.Password+" | unum image login $reg -u ana >&2; unum https allow "+shopHost+" 4711 >&2", "")
	c.RunParts([]harness.ImagePart{{Name: "proxy first", Run: ownProxyFirst}, {Name: "host name first", Run: ownProxyLast}, {Name: "a user's proxy", Run: ownProxyOfAUser}})
}

// wantBothServed checks the proxy's names and the host name through a node.
func wantBothServed(c harness.ImageLab, node string) {
	c.T.Helper()
	fetch := fetchVia(node)
	c.Says(fetch+"http://own.test/.well-known/acme-challenge/x https://own.test/ https://"+shopHost, "nginx http own.test\nnginx https own.test\nshop\n")
	c.Says(fetch+"http://"+shopHost+"/.well-known/acme-challenge/x", "use HTTPS\n")
	c.Says(fetch+"-k https://192.0.2.1/", "nginx https 192.0.2.1\n") // without a server name
	again := " --next " + fetch[len("curl "):] + "-w '%{num_connects}\\n' "
	c.Says(fetch+"http://own.test/"+again+"-H 'Host: "+shopHost+"' http://own.test/", "nginx http own.test\nuse HTTPS\n0\n")
}

func ownProxyFirst(c harness.ImageLab) {
	c.Says("set -e; "+applyFront+fetchVia("n2")+"http://"+shopHost, "nginx http "+shopHost+"\n")
	c.Says("set -e; "+createShop+`unum service create quic --port 443:4433/udp -- python3 -c 'import socket
s = socket.socket(type=socket.SOCK_DGRAM); s.bind(("", 4433))
while True: s.sendto(*s.recvfrom(99))' >&2; `+sendUDP, "quic\n")
	client := spareAddress(c.Cluster, 242)
	c.Must("n1", "ip address add "+client+"/32 dev eth0")
	for _, n := range c.LabNodes() {
		wantBothServed(c, n.Name)
		c.Says(fetchVia(n.Addr.String())+"--interface "+client+" http://own.test/who https://own.test/who", client+client)
	}
	c.Lab("restart", "n2")
	wantBothServed(c, "n2")
	c.Says("unum service list 2>&1 | grep -c warning; unum app stop front >&2; "+fetchVia("n2")+"https://"+shopHost, "0\nshop\n")
	c.Says("set -e; unum app remove front >&2; until "+fetchVia("n2")+"http://own.test | grep 'no service'; do sleep 0.1; done; "+fetchVia("n2")+"https://"+shopHost,
		"no service has this host name\nshop\n")
}

func ownProxyLast(c harness.ImageLab) {
	c.Says("AT="+c.LabNodes()[1].Addr.String()+":; "+applyFront, "")
	wantBothServed(c, "n2")
	c.Says(fetchVia("n1")+"http://own.test https://"+shopHost, "no service has this host name\nshop\n")
	c.Says(applyFront, "")
	wantBothServed(c, "n1")
	c.Says("set -e; unum service remove shop >&2; until "+fetchVia("n2")+"http://"+shopHost+" | grep nginx; do sleep 0.1; done; unum app remove front >&2", "nginx http "+shopHost+"\n")
}

func ownProxyOfAUser(c harness.ImageLab) {
	const create = "$zora service create mine --dir /unum/w/shop --port %d:8000 -- busybox httpd -f -p 8000"
	c.Fails(fmt.Sprintf(create, 80), 125, "only an administrator")
	c.Says("set -e; { "+fmt.Sprintf(create, 8080)+"; unum service update mine --port 80:8000; unum https allow '*.ben.test' 4712; } >&2; "+createShop+
		fetchVia("n2")+"http://own.test http://blog.ben.test", "shop\nno service has this host name\n")
}
