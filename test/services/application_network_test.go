package services

import (
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/job/rootfs/registry/registrytest"
	"github.com/unum-os/unum/test/harness"
)

// stubResolver holds port 53 as systemd-resolved does.
const stubResolver = `python3 -Sc '
import os, signal, socket
tcp, udp = socket.create_server(("127.0.0.53", 53)), socket.socket(type=socket.SOCK_DGRAM)
udp.bind(("127.0.0.53", 53))
os.fork() or (os.setsid(), os.closerange(0, 3), signal.pause())'`

// upWithPeerImage starts a lab whose registry has an image with the programs of testdata/network.
func upWithPeerImage(t *testing.T) harness.ImageLab {
	harness.NeedRoot(t)
	for _, p := range []string{"runc", "busybox", "curl", "cc", "musl-gcc", "/usr/sbin/nginx"} {
		testenv.Program(t, p)
	}
	home, err := os.MkdirTemp("/var/tmp", "unum-network")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(home) })
	harness.OnMachine(t, `cp testdata/network/* "$1"; mkdir "$1/bin"; CGO_ENABLED=0 go build -o "$1/bin/peer" testdata/network/peer.go
		cd "$1"; mkdir registry; cp "$2" bin/unum; cc -o glibc lookup.c; musl-gcc -static -o musl lookup.c; chmod -R a+rX .`, home, harness.BuiltBinary(t))
	c := harness.ImageLab{Reg: registrytest.Start(t, filepath.Join(home, "registry")), HomeLab: harness.HomeLab{Cluster: harness.Up(t, 3), Home: home}, Dir: "/unum"}
	c.Base = c.Layer(`add /bin/busybox /usr/sbin/nginx; for p in sh nc sleep; do ln -s busybox bin/$p; done; mkdir -p etc var/lib/nginx
		echo root:x:0:0::/:/bin/sh >etc/passwd; echo root:x:0: >etc/group; for p in bin/peer glibc musl; do cp ` + home + `/$p bin; done`)
	c.Push("app:1", v1.Config{})
	c.Says("setsid -f docker-registry serve "+c.Reg.Config+" >/dev/null 2>&1; until curl -s --noproxy '*' http://$reg/; do sleep 0.05; done; "+stubResolver, "")
	reachable{harness.FloatingLab{Cluster: c.Cluster}}.await("n1", "echo x | UNUM secret set first") // until all nodes have declared their rule version
	c.Must("n1", c.Script("echo "+registrytest.Password+" | UNUM image login $reg -u ana"))
	return c
}

// shopAndBlog starts the applications of testdata/network. The shop's web server is on n1, and its database is not.
func shopAndBlog(t *testing.T) harness.ImageLab {
	c := upWithPeerImage(t)
	c.Must("n1", c.Script("set -e; export IMAGE=$app FILES="+c.Home+`
		cp $FILES/*.yaml .; UNUM drain n1; UNUM apply shop.yaml; UNUM undrain n1; COMPOSE_PROFILES=front UNUM apply shop.yaml; UNUM apply blog.yaml`))
	return c
}

func TestApplicationNetworks(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Services)
	t.Parallel()
	c := shopAndBlog(t)
	r, nodes, peer := reachable{harness.FloatingLab{Cluster: c.Cluster}}, c.LabNodes(), c.Home+"/bin/peer "
	prints := func(node, script, want string) {
		t.Helper()
		if out, _ := c.Sh(node, "cd /; "+script); !strings.HasSuffix(strings.TrimSpace(out), want) {
			t.Errorf("%s: %s: %q, want %q", node, script, out, want)
		}
	}
	const shop, blog = "UNUM service exec shop-web ", "UNUM service exec blog-web "
	address := func(in, name string) string { return strings.TrimSpace(c.Must("n1", in+"glibc "+name)) }
	db, fromWeb := address(shop, "db"), "shop "+address(shop, "web")

	// Each application has its own db:5432.
	prints("n1", shop+"musl db", db)
	for _, to := range []string{"tcp db", "udp db", "tcp my_db", "tcp 10.5.0.9", "udp 10.5.0.9"} {
		prints("n1", shop+"peer "+to+":5432", fromWeb)
	}
	prints("n1", curlService+"127.0.0.1:8080/each", fromWeb)
	prints("n1", blog+"peer tcp db:5432", "blog "+address(blog, "web"))
	prints("n1", shop+"peer tcp db:5433", "connection refused")
	prints("n1", blog+"peer tcp "+db+":5432", "connection refused")
	prints("n1", "UNUM service exec shop-db peer tcp n1.unum:7002", "network is unreachable")
	for _, node := range []string{"blog-db.unum", "host.docker.internal"} {
		prints("n1", shop+"peer tcp "+node+":7002 | cut -c-4", "blog")
	}

	// Only published ports are open, and their servers see the client.
	second := nodes[0].Addr.As4()
	second[3] = 242
	c.Must("n1", "ip addr add "+netip.AddrFrom4(second).String()+"/32 dev eth0")
	r.await("n1", "test $(ss -Hltun | grep -c '.242:53 ') = 2")
	for _, node := range []string{"n2", "n3", netip.AddrFrom4(second).String()} {
		for _, to := range []string{"tcp NODE:53", "udp NODE:53", "tcp NODE:7002", "udp NODE:7002"} {
			prints("n3", peer+strings.Replace(to, "NODE", node, 1), "blog "+nodes[2].Addr.String())
		}
		prints("n3", peer+"tcp "+node+":5432", "connection refused")
		prints("n3", peer+"tcp "+node+":8080", "connection refused")
	}
	prints("n2", peer+"udp [::1]:7002", "blog 10.213.0.1")
	r.refuses("n1", "--port 8080", "in use by service shop-web")
	r.refuses("n1", "--port 127.0.0.1:53:53/udp", "in use by service blog-db")
	r.refuses("n1", "--port 203.0.113.7:8081:80", "no live node has the address")

	// The address that nginx resolved at its start follows the database.
	lost := "n2"
	if _, code := c.Sh(lost, "pgrep -xf 'peer serve shop'"); code != 0 {
		lost = "n3"
	}
	c.Must(lost, "pgrep -xf 'peer serve shop'")
	c.Lab("kill", lost)
	r.await("n1", curlService+"127.0.0.1:8080/once | grep -x '"+fromWeb+"'")
	prints("n1", shop+"peer udp db:5432", fromWeb)
}
