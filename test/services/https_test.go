package services

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/net/websocket"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

func init() { harness.Workers["https-site"], harness.Workers["https-load"] = serveSite, loadSite }

const (
	shopHost = "shop.example.org"
	siteArgs = " -e UNUM_TEST_WORKER=https-site -- /run/bin/worker"
)

// serveSite dies at once on SIGTERM.
func serveSite([]string) int {
	mux := http.NewServeMux()
	mux.Handle("/ws", websocket.Handler(func(c *websocket.Conn) { io.Copy(c, c) }))
	mux.HandleFunc("/echo", func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		w.Write(body)
	})
	mux.HandleFunc("/who", func(w http.ResponseWriter, r *http.Request) {
		peer, _, _ := net.SplitHostPort(r.RemoteAddr)
		fmt.Fprint(w, os.Getenv("UNUM_SERVICE"), " ", peer, " ", r.Header["X-Forwarded-For"])
	})
	mux.HandleFunc("/", func(w http.ResponseWriter, _ *http.Request) {
		time.Sleep(50 * time.Millisecond) // so that requests are under way whenever a replica stops
		fmt.Fprint(w, os.Getenv("V"))
	})
	fmt.Println(http.ListenAndServe(":"+os.Getenv("PORT"), mux))
	return 1
}

// loadSite uses a WebSocket at each address, and then posts by HTTP/1.1 and HTTP/2 on kept connections until the
// file "stop" exists. It prints each new answer or error.
func loadSite(addrs []string) int {
	var seen sync.Map
	var wg sync.WaitGroup
	for _, addr := range addrs {
		if err := echoByWebSocket(addr); err != nil {
			fmt.Println(err)
		}
		for _, h2 := range []bool{false, true} {
			client := http.Client{Timeout: harness.HangLimit, Transport: &http.Transport{ForceAttemptHTTP2: h2,
				DialContext: func(context.Context, string, string) (net.Conn, error) { return net.Dial("tcp", addr+":443") }}}
			wg.Go(func() {
				for missing := os.ErrNotExist; missing != nil; _, missing = os.Stat("stop") {
					var body []byte
					resp, err := client.Post("https://"+shopHost, "text/plain", strings.NewReader("order"))
					if err == nil {
						body, err = io.ReadAll(resp.Body)
					}
					if err != nil {
						fmt.Println(err)
						return
					}
					if _, old := seen.LoadOrStore(string(body), true); !old {
						fmt.Printf("%s\n", body)
					}
				}
			})
		}
	}
	wg.Wait()
	fmt.Println("end")
	return 0
}

func echoByWebSocket(addr string) error {
	conn, err := tls.Dial("tcp", addr+":443", &tls.Config{ServerName: shopHost})
	if err != nil {
		return err
	}
	defer conn.Close()
	config, _ := websocket.NewConfig("wss://"+shopHost+"/ws", "https://"+shopHost)
	ws, err := websocket.NewClient(config, conn)
	if err == nil {
		io.WriteString(ws, "ping")
		_, err = io.ReadFull(ws, make([]byte, len("ping")))
	}
	return err
}

// curlVia begins a request that goes to a node, whatever its host name.
func curlVia(node, roots string) string {
	return curlService + "--connect-to ::" + node + ": --cacert " + roots + " "
}

func opensslPair(file, names string) string {
	return "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=test -addext 'subjectAltName=" + names +
		"' -out " + file + ".pem -keyout " + file + ".key 2>/dev/null"
}

const webListeners = "ss -Hltn '( sport = 80 or sport = 443 )' | wc -l"

func TestHTTPS(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Services)
	testenv.Program(t, "openssl")
	t.Parallel()
	c := serviceLab(t)
	c.Step("ports in use", httpsPortsInUse)
	c.Step("routing", httpsRoutes) // leaves the service shop
	c.Step("grants", httpsGrants)
	c.Step("update and handover", httpsUpdates)
	c.Step("import", httpsImports)
	c.Q("n1", "unum service remove shop")
	c.QUntil("n2", webListeners, "0")
}

func httpsPortsInUse(c *harness.Cluster) {
	const create = "unum service create -d shop --host " + shopHost + siteArgs
	c.QWant("n1", webListeners, "0")
	c.Q("n3", "PORT=443 UNUM_TEST_WORKER=https-site setsid worker >/dev/null 2>&1 & echo $! >squatter")
	c.QUntil("n3", webListeners, "1")
	c.QFails("n1", create, 125, "port 443 is in use on n3")
	c.Q("n3", "kill $(cat squatter); unum service create plain --replicas 0 --port 80"+siteArgs)
	c.QUntil("n3", webListeners, "1")
	c.Q("n1", "unum service update plain --host "+shopHost+"; unum service remove plain")
}

func httpsRoutes(c *harness.Cluster) {
	c.Q("n1", `unum https ca >ca.pem; head -c 20M /dev/urandom >/run/big; cat >shop.toml <<EOF
[service.shop]
command = ["/run/bin/worker"]
hosts = ["https://Shop.Example.org./", "bücher.example.org"]
env = { UNUM_TEST_WORKER = "https-site", V = "one" }
EOF
unum apply shop.toml`)
	c.QFails("n2", "unum apply shop.toml", 0, "no change")
	for _, n := range []string{"n1", "n2", "n3"} {
		curl := curlVia(n, "ca.pem")
		c.QWant("n1", curl+"-L -w ' %{http_version}' http://xn--bcher-kva.example.org", "one 2")
		c.Q("n1", curl+"-T /run/big https://"+shopHost+"/echo | cmp - /run/big")
	}
	// A machine outside the cluster, whose address is on n1.
	client := spareAddress(c, 242)
	c.Q("n1", "ip address add "+client+"/32 dev eth0")
	for _, n := range c.LabNodes() {
		c.QWant("n1", curlVia(n.Addr.String(), "ca.pem")+"--interface "+client+" -H 'X-Forwarded-For: 192.0.2.1' https://"+shopHost+"/who", "shop "+client+" ["+client+"]")
	}
	c.QFails("n1", curlVia("n2", "ca.pem")+"https://other.example.org", 35, "unrecognized name")
	for flags, want := range map[string]string{
		"--host SHOP.example.org": "in use by service shop", "--port 8443:443 --host-network": "host names", "--host a.test --host A.test.": "twice",
		"--host a.test/shop": "path", "--host a.test --host-network": "a.test:8080",
	} {
		c.QFails("n2", "unum service create -d other "+flags+siteArgs, 125, want)
	}
	c.Q("n1", "unum share add files /unum/q --webdav") // the gateways have the same authority
	c.QUntil("n1", "curl -sS --noproxy '*' --connect-to ::n2: --cacert ca.pem -o /dev/null -w '%{http_code}' https://n2.unum:7403/files/", "401")
}

func spareAddress(c *harness.Cluster, last byte) string {
	a := c.LabNodes()[0].Addr.As4()
	a[3] = last
	return netip.AddrFrom4(a).String()
}

func httpsGrants(c *harness.Cluster) {
	ana := harness.AsUser(4001) + "unum "
	create := func(host string) string { return ana + "service create blog --host " + host + siteArgs }
	c.Q("n1", "unum user add ana --uid 4001")
	c.QFails("n2", create("blog.example.org"), 125, "unum https allow blog.example.org ana")
	for _, command := range []string{"allow a.test ana", "disallow a.test", "acme off", "renew " + shopHost, "import x --cert ca.pem", "remove x"} {
		c.QFails("n2", ana+"https "+command, 125, "only an administrator")
	}
	c.Q("n1", "unum https allow '*.Example.org' ana; unum https allow www.example.org root")
	for _, host := range []string{"example.org", "www.example.org", "n1.example.org"} {
		c.QFails("n2", create(host), 125, "may not use")
	}
	c.Q("n2", create("blog.example.org"))
	c.QFails("n1", curlVia("n3", "ca.pem")+"https://blog.example.org/who", 0, "blog ")
	c.T.Log("\n" + c.Q("n1", "unum https list; unum service list"))
	c.QFails("n1", "unum https disallow '*.example.org'", 125, "service blog")
	c.Q("n1", "unum service update blog --host ''; unum https disallow '*.example.org'")
	c.QFails("n2", ana+"service rollback blog", 125, "may not use")
	c.Q("n2", ana+"service remove blog")
}

func httpsUpdates(c *harness.Cluster) {
	underLoad := func(addrs, want string, f func()) {
		c.Q("n1", "cd /run; rm -f stop; SSL_CERT_FILE=/unum/q/ca.pem UNUM_TEST_WORKER=https-load setsid -f worker "+addrs+" >load 2>&1")
		c.QUntil("n1", "wc -l </run/load", "1")
		f()
		c.QUntil("n1", "touch /run/stop; tail -n 1 /run/load", "end")
		c.QWant("n1", "cat /run/load", want+"\nend")
	}
	f := harness.FloatingLab{Cluster: c, Addr: spareAddress(c, 241)}
	c.Q("n1", "unum service scale shop 2")
	underLoad("n1 n2 n3", "one\ntwo", func() { c.Q("n2", "unum service update shop -e V=two --host "+shopHost+":9000 --address "+f.Addr) })
	holder := f.Holder("")
	if holder == "n1" { // the client must not lose its own source address
		c.Q("n1", "unum drain n1")
		holder = f.Holder("n1")
	}
	underLoad(f.Addr, "two", func() {
		c.Q("n1", "unum drain "+holder)
		f.Holder(holder)
	})
}

func httpsImports(c *harness.Cluster) {
	c.Q("n1", opensslPair("own", "DNS:*.example.org"))
	c.QFails("n1", "unum https import own --cert ca.pem --key own.key", 125, "does not match")
	c.QWant("n1", "unum https import own --cert own.pem --key - <own.key", "certificate own covers *.example.org")
	c.QWant("n1", curlVia("n3", "own.pem")+"https://"+shopHost, "two")
	c.QWant("n2", "unum https remove own; "+curlVia("n3", "ca.pem")+"https://"+shopHost, "two")
}

// preparePebble makes the ACME server's own certificate, and starts its name server.
func preparePebble(c *harness.Cluster) {
	c.Q("n1", opensslPair("pebble", "DNS:n1")+"; setsid -f pebble-challtestsrv -dns01 127.0.0.1:8053 -management 127.0.0.1:8055 -http01 '' -https01 '' "+
		"-tlsalpn01 '' -defaultIPv6 '' -defaultIPv4 "+c.LabNodes()[2].Addr.String()+" >/dev/null 2>&1")
}

// startPebble runs an ACME server on n1, with a new root in acme.pem. It finds all names at n3.
func startPebble(c *harness.Cluster, validity time.Duration) {
	c.Q("n1", fmt.Sprintf(`echo '{"pebble": {"listenAddress": ":14000", "managementListenAddress": ":15000", "certificate": "pebble.pem",
"privateKey": "pebble.key", "httpPort": 80, "certificateValidityPeriod": %.0f}}' >pebble.json
PEBBLE_VA_NOSLEEP=1 PEBBLE_AUTHZREUSE=0 setsid pebble -config pebble.json -dnsserver 127.0.0.1:8053 >/run/pebble.log 2>&1 & echo $! >pebble.pid`, validity.Seconds()))
	c.QUntil("n1", curlVia("n1", "pebble.pem")+"-o acme.pem https://n1:15000/roots/0", "")
}

func TestHTTPSByACME(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Services)
	testenv.Program(t, "pebble")
	testenv.Program(t, "openssl")
	t.Parallel()
	c := serviceLab(t)
	const (
		choose = "unum https acme https://n1:14000/dir"
		issued = "grep -c 'Issued certificate' /run/pebble.log"
		serial = "openssl s_client -connect n2:443 -servername " + shopHost + " </dev/null 2>/dev/null | openssl x509 -noout -serial"
		raised = "unum status --json | grep -c '\"https-certificate\"'"
	)
	served := func() {
		for _, n := range []string{"n1", "n2", "n3"} {
			c.QUntil("n1", curlVia(n, "acme.pem")+"https://"+shopHost, "one")
		}
	}
	preparePebble(c)
	startPebble(c, time.Hour)
	c.Q("n1", "unum service create shop -e V=one --host nas.lan --host "+shopHost+siteArgs)
	c.QFails("n1", "unum https renew "+shopHost, 125, "not ordered")
	c.QFails("n2", choose+" --agree-tos", 125, "unknown authority", "--ca")
	c.QFails("n2", choose+" --ca pebble.pem", 125, "--agree-tos")
	c.QFails("n2", "unum https acme http://n1:14000/dir", 125, "https://")
	c.Q("n2", choose+" --ca pebble.pem --agree-tos --email ops@example.org")
	served()
	c.Q("n2", choose+" --ca pebble.pem --email new@example.org")
	c.QWant("n1", "for n in n1 n2 n3; do "+curlVia("$n", "acme.pem")+"-w '\\n' http://"+shopHost+"/.well-known/acme-challenge/x; done | uniq | cut -c-2", "x.")
	c.QWant("n1", issued, "1")

	// The server is down when a short-lived certificate is due, and a node restarts meanwhile.
	stop := "kill $(cat pebble.pid); while ss -Hltn | grep -q :14000; do sleep 0.1; done"
	c.Q("n1", stop)
	c.QFails("n2", "unum https renew "+shopHost, 125, "connection refused")
	served()
	startPebble(c, 30*time.Second)
	c.Q("n1", "unum https renew "+shopHost+"; "+stop)
	c.QUntil("n2", raised, "0")
	before := c.Q("n1", serial)
	c.Q("n2", "cd /; unum down")
	c.Lab("start", "n2")
	c.QUntil("n2", raised, "1")
	c.QFails("n3", "unum https list", 0, "connection refused")
	c.QUntil("n1", serial, before)
	t.Log("\n" + c.Q("n1", "unum https list; unum status || true"))

	startPebble(c, time.Hour)
	served()
	c.QUntil("n2", raised, "0")
	c.QWant("n1", issued, "1")
	c.QUntil("n3", "unum events | grep -o 'certificate-[a-z]*' | sort -u | xargs", "certificate-failed certificate-issued")
	c.Q("n1", "unum https acme off; unum https acme off")
	served()
}
