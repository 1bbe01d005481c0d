package gateways

import (
	"slices"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/control/view"
	"github.com/unum-os/unum/test/harness"
)

// TestShareSettings changes a share on one node, and uses it through another.
func TestShareSettings(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Gateways)
	harness.NeedRoot(t)
	t.Parallel()
	testenv.Program(t, "curl")
	testenv.Program(t, "nfs-cat")
	c := harness.Up(t, 3)
	c.InstallCommands("n1")
	c.Must("n1", "mkdir -m 777 /unum/q; cd /unum/q; echo x > f; echo x > private; UNUM volume snapshot root old; chmod 600 private")
	c.SaveGatewayCA("n1")
	c.Must("n1", "cp "+harness.GatewayCA+" /run/ca.pem")
	own := addShare(c, "n1", "docs /unum --s3 --webdav").Servers[0].Host
	addShare(c, "n1", "other /unum --s3 --webdav")

	const curl = `curl -s --noproxy '*' --cacert /run/ca.pem -o /dev/null -w '%{http_code}\n' `
	host := "n2"
	// want checks the statuses of a request by S3 and by WebDAV.
	want := func(k harness.AccessKey, pathAndArgs, statuses string) {
		t.Helper()
		s3, dav := curl, curl
		if k.ID != "" {
			dav += "-u " + k.ID + ":" + k.Secret
			s3 = dav + " --aws-sigv4 aws:amz:us-east-1:s3 -H 'x-amz-content-sha256: UNSIGNED-PAYLOAD'"
		}
		got := c.Must("n1", s3+" https://"+host+":7402/"+pathAndArgs+"; "+dav+" https://"+host+":7403/"+pathAndArgs)
		if !slices.Equal(strings.Fields(got), strings.Fields(statuses)) {
			t.Errorf("%s: got %q, want %s", pathAndArgs, got, statuses)
		}
	}
	set := func(args string) (s view.ShareJSON) {
		t.Helper()
		c.Decode("n1", "UNUM share set --json docs "+args, &s)
		return s
	}
	for command, why := range map[string]string{
		"share set docs": "no setting", "share set none --public": "no such share", "share set docs --allow ''": "cannot be empty",
		"share set docs --nfs": "--allow must name", "share set docs --cors app.test": "origin",
		"key create --share none": "no share", "key create --share ''": "cannot be empty",
	} {
		c.QFails("n1", "unum "+command, 125, why)
	}
	c.QFails("n1", harness.AsUser(4711)+"unum share set docs --public", 125, "administrator")

	var anybody harness.AccessKey
	const put = "docs/q/f -X PUT -d x"
	want(anybody, "docs/q/f", "403 401")
	if s := set("--public --cors https://app.test"); !s.Public || len(s.CORS) != 1 || len(s.Protocols) != 2 {
		t.Errorf("%+v", s)
	}
	c.QWant("n1", "unum share list | grep -c public,cors=https://app.test; unum audit | grep -c 'change share.*docs --public'", "1\n1")
	want(anybody, "docs/q/f", "200 200")
	want(anybody, "docs/q/private", "403 401")
	want(anybody, "docs/.snapshot/old/q/private", "404 404")
	want(anybody, put, "403 401")
	want(anybody, "docs/q/f -X OPTIONS -H 'Origin: https://app.test' -H 'Access-Control-Request-Method: PUT'", "200 200")

	reader, limited := c.CreateKey("n1", "--read-only"), c.CreateKey("n1", "--share docs")
	c.QWant("n1", "unum key list | grep -c -e 'docs  *read-write' -e read-only", "2")
	want(reader, "other/.snapshot/old/q/private", "200 200")
	want(reader, put, "403 403")
	want(limited, "other/q/f", "403 403")
	want(limited, put, "200 204")
	set("--read-only --public=false --nfs --allow " + own)
	want(limited, put, "403 403")
	want(anybody, "docs/q/f", "403 401")
	c.QWant("n1", "nfs-cat 'nfs://n2/docs/q/f?version=4'", "x")
	set("--nfs=false --allow 192.0.2.1")
	wantGatewayPorts(c, 7402, 7403)
	want(limited, "docs/q/f", "403 404")

	floating := own[:strings.LastIndex(own, ".")] + ".241"
	set("--allow all --address " + floating)
	want(limited, "docs/q/f", "404 404")
	host = floating
	want(limited, "docs/q/f", "200 200")
	set("--address none")
	host = "n1"
	want(limited, "docs/q/f", "200 200")
	c.Q("n1", "unum share remove docs; unum share add docs /unum --s3 --webdav --public")
	want(limited, "docs/q/f", "403 401")

	c.Lab("kill", "n2", "n3") // n1 cannot know whether the share is still public
	want(anybody, "docs/q/f", "503 503")
}
