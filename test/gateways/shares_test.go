package gateways

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/control/view"
	"github.com/unum-os/unum/test/harness"
)

// addShare runs unum share add with the arguments.
func addShare(c *harness.Cluster, node, args string) (s view.ShareJSON) {
	c.T.Helper()
	c.Decode(node, "UNUM share add --json "+args, &s)
	return s
}

func TestShares(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Gateways)
	harness.NeedRoot(t)
	t.Parallel()
	testenv.Program(t, "curl")
	testenv.Program(t, "nfs-cat")
	c := harness.Up(t, 3, "--root", "n3="+harness.RootWith(t, "useradd -u 4801 zoe; groupadd -g 4802 crew; useradd -u 4803 -G crew yan"))
	c.InstallCommands("n1")
	c.Must("n1", "mkdir -m 777 /unum/q")
	c.SaveGatewayCA("n2")
	for _, part := range []struct {
		name string
		run  func(*harness.Cluster)
	}{{"refusals", sharesRefused}, {"served", sharesServed}, {"keys", keysHoldEverywhere}, {"directory", shareFollowsDirectory},
		{"floating", shareFloats}, {"minority", minorityRefusesKeys}} {
		t.Run(part.name, func(t *testing.T) { part.run(c.In(t)) })
	}
}

// wantGatewayPorts checks which of the gateways' ports are open on n1 and n2.
func wantGatewayPorts(c *harness.Cluster, want ...int) {
	c.T.Helper()
	for _, node := range []string{"n1", "n2"} {
		open, _ := c.ListeningPorts(node)
		open = slices.DeleteFunc(open, func(p int) bool { return p != 2049 && p != 7402 && p != 7403 })
		if slices.Sort(open); !slices.Equal(open, want) {
			c.T.Errorf("%s listens on %v, want %v", node, open, want)
		}
	}
}

func sharesRefused(c *harness.Cluster) {
	c.Q("n1", "echo x > file; ln -s /etc outside")
	for args, why := range map[string]string{
		"My_Docs . --s3":           "S3 bucket",
		"docs . --nfs":             "--allow must name",
		"docs . --s3 --allow ''":   "cannot be empty",
		"docs file --s3":           "is not a directory",
		"docs missing --s3":        "does not exist",
		"docs outside/ --s3":       "/etc is not in the shared file system",
		"docs . --s3 --address n1": "unused IP address",
	} {
		c.QFails("n1", "unum share add "+args, 125, why)
	}
	c.QFails("n1", harness.AsUser(4711)+"unum share add docs . --s3", 125, "administrator", "sudo")
	c.QFails("n1", harness.AsUser(4711)+"unum key create root", 125, "administrator")
	c.QFails("n1", "unum key create nobody-here", 125, "such a user")
	c.QFails("n1", "unum share remove docs", 125, "no such share")
	wantGatewayPorts(c)
}

func sharesServed(c *harness.Cluster) {
	// Another program has the NFS port on n1.
	c.Q("n1", `python3 -c 'import socket, os, time
s = socket.create_server(("", 2049))
if pid := os.fork(): open("other.pid", "w").write(str(pid))
else: time.sleep(600)' > /dev/null 2>&1`)
	c.Q("n1", "mkdir -p tree/docs; echo hello > tree/docs/f; ln -s tree/docs link")
	text := c.Q("n1", "unum share add docs link/../docs/ --nfs --s3 --webdav --allow 0.0.0.0/0 2>&1")
	if !strings.Contains(text, "n1: TCP port 2049 is in use") || !strings.Contains(text, "/unum/q/tree/docs is shared as docs") {
		c.T.Fatal(text)
	}
	c.QWant("n1", "unum status --json | grep -c share-down; kill $(cat other.pid)", "1")
	c.QUntil("n1", "unum share list --json | grep -c :/docs", "3")
	wantGatewayPorts(c, 2049, 7402, 7403)
	c.QFails("n1", "unum share add docs . --s3", 125, "exists")

	// The printed commands work as they are.
	script := "export no_proxy='*'\n"
	for line := range strings.Lines(text) {
		if strings.HasPrefix(line, "  ") && !strings.Contains(line, "mount") && !strings.Contains(line, "aws") {
			script += line
		}
	}
	if out := c.Q("n1", script); !strings.Contains(out, "/docs/f<") {
		c.T.Errorf("%s printed %q", script, out)
	}
	c.QWant("n1", "nfs-cat 'nfs://n2/docs/f?version=4'", "hello")
	c.QWant("n1", `. ./unum-key.sh; curl -s --noproxy '*' --cacert unum-ca.pem --aws-sigv4 aws:amz:us-east-1:s3 -u $AWS_ACCESS_KEY_ID:$AWS_SECRET_ACCESS_KEY `+
		"-H 'x-amz-content-sha256: UNSIGNED-PAYLOAD' https://n3:7402/docs/f", "hello")

	c.Lab("restart", "n2")
	c.QUntil("n1", "nfs-cat 'nfs://n2/docs/f?version=4'", "hello")
	addShare(c, "n2", "all /unum/q --webdav")
	c.Q("n1", "unum share remove docs")
	wantGatewayPorts(c, 7403)
	c.QWant("n1", "unum audit | grep -c -e 'add share.*docs --nfs --s3 --webdav --allow 0.0.0.0/0 /q/tree/docs' -e 'remove share.*docs.*done'", "2")
}

func keysHoldEverywhere(c *harness.Cluster) {
	want := func(k harness.AccessKey, status string) {
		c.T.Helper()
		c.QWant("n1", "for n in n1 n2 n3; do "+k.Curl("https://$n:7403/all/crew")+"; done | uniq", status)
	}
	c.Q("n1", "echo x > crew; chgrp 4802 crew; chmod 640 crew; unum user add ana --uid 4800")
	var zoe, yan harness.AccessKey // their accounts exist only on n3
	c.Decode("n3", "unum key create --json zoe", &zoe)
	c.Decode("n3", "unum key create --json yan", &yan)
	ana := c.CreateKey("n2", "ana")
	want(yan, "200")
	want(zoe, "403")
	want(harness.AccessKey{ID: yan.ID, Secret: zoe.Secret}, "401")
	c.Must("n3", "PATH=$PATH:/bin userdel yan; unum user map > /dev/null")
	want(yan, "401")
	c.Q("n1", "unum user add max --uid 4803 --groups 4802") // the UID that yan had
	want(yan, "401")
	want(c.CreateKey("n1", "max"), "200")

	c.Q("n1", "unum user set ana --groups 4802")
	want(ana, "200")
	c.Q("n1", "unum user set ana --disabled")
	want(ana, "401")
	c.Q("n1", "unum user rm ana; unum user add ana --uid 4800 --groups 4802")
	want(ana, "401")
	want(c.CreateKey("n1", "ana --expires 1ns"), "401")

	var own harness.AccessKey
	c.Decode("n1", harness.InQueue+"setpriv --reuid 4711 --regid 4711 --groups 4802 unum key create --json", &own)
	want(own, "200")
	c.QWant("n1", own.Curl("-T file https://n2:7403/all/made")+"; stat -c %u made", "201\n4711")
	c.QWant("n1", harness.AsUser(4711)+"unum key list | cut -c1-20 | tail -n +2", own.ID)
	c.QFails("n1", harness.AsUser(4711)+"unum key revoke "+zoe.ID, 125, "administrator")
	c.QFails("n1", "unum key revoke "+own.Secret, 125, "not the ID of a key")
	c.Q("n1", harness.AsUser(4711)+"unum key revoke "+own.ID)
	want(own, "401")
	c.QWant("n1", fmt.Sprintf("unum audit | grep -c %s; (unum audit --json; unum key list --json) | grep -ci %s || true", own.ID, own.Secret), "2\n0")
}

func shareFollowsDirectory(c *harness.Cluster) {
	root := c.CreateKey("n1", "root")
	c.Q("n1", "unum volume create vol; mkdir ../vol/d; echo x > ../vol/d/f")
	addShare(c, "n1", "vol /unum/vol/d --webdav")
	c.QFails("n1", "unum volume delete --force vol", 125, "unum share remove vol")
	c.QWant("n1", "mv ../vol/d ../vol/e; mkdir ../vol/d; unum share list | grep -c /unum/vol/e; "+root.Curl("https://n2:7403/vol/f"), "1\n200")
	c.QWant("n1", "rm -r ../vol/e; unum share list 2>&1 | grep -c 'directory was removed'; unum status --json | grep -c share-down; "+
		root.Curl("https://n2:7403/vol/f")+" | grep -c '^[45]'", "1\n1\n1")
	c.Q("n1", "unum share remove vol")
}

func shareFloats(c *harness.Cluster) {
	root := c.CreateKey("n1", "root")
	own := addShare(c, "n1", "own /unum/q --webdav").Servers[0].Host
	at := own[:strings.LastIndex(own, ".")] + ".241"
	c.QFails("n1", "unum share add float . --webdav --address "+own, 125, "address of n1")
	s := addShare(c, "n1", "float /unum/q --webdav --address "+at)
	if len(s.Servers) != 1 || s.Servers[0].Host != at {
		c.T.Fatalf("%+v", s)
	}
	get := func(host, share string) string { return root.Curl("https://"+host+":7403/"+share+"/file") + "; " }
	c.QWant("n1", get(at, "float")+get(at, "own")+get(s.Servers[0].Node, "float"), "200\n404\n404")
	c.Q("n1", "unum share remove float; unum share add float . --webdav --address "+at+"; unum share remove float")
	c.Q("n1", "unum share remove own")
}

// A node that is cut off cannot know whether a key was revoked.
func minorityRefusesKeys(c *harness.Cluster) {
	get := c.CreateKey("n1", "root").Curl("https://localhost:7403/all/file")
	c.QWant("n1", get, "200")
	c.Must("n1", "cp "+harness.GatewayCA+" /run/ca.pem")
	c.Lab("kill", "n2", "n3")
	if got := c.Must("n1", strings.Replace(get, harness.GatewayCA, "/run/ca.pem", 1)); got != "503\n" {
		c.T.Errorf("status %q", got)
	}
}
