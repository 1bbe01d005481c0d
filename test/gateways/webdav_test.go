package gateways

import (
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
)

// TestWebDAV: rclone copies a tree to a floating address over TLS, and finds it there. In the torture tier, the holder's
// daemon is stopped in between.
func TestWebDAV(t *testing.T) {
	testenv.Declare(t, testenv.Quick, testenv.Gateways)
	t.Parallel()
	testenv.Program(t, "rclone")
	c := upFloating(t)
	c.Must("n1", `set -e; UNUM share certificate > /run/ca.pem; UNUM key create nobody > /run/key
		mkdir -p /run/src/sub/empty; cd /run/src; head -c 5000000 /dev/urandom > big; : > none; echo text > 'sub/<a b> & #%é'`)
	setup := `set -e; . /run/key; cd /run
		export RCLONE_CONFIG=/dev/null RCLONE_CACHE_DIR=/run/cache RCLONE_CA_CERT=/run/ca.pem RCLONE_RETRIES=1
		export RCLONE_WEBDAV_USER=$AWS_ACCESS_KEY_ID RCLONE_WEBDAV_PASS=$(echo $AWS_SECRET_ACCESS_KEY | rclone obscure -)
		export RCLONE_WEBDAV_URL=https://` + c.Addr + ":7403/floats\n"
	answers(c, "n1")
	c.Must("n1", setup+"rclone copy --create-empty-src-dirs src :webdav:draft")
	if testenv.Runs(testenv.Torture) {
		takeover(c, "pause")
	}
	c.Must("n1", setup+`rclone moveto :webdav:draft :webdav:tree
		rclone check --download src :webdav:tree
		diff -r src /unum/floats/tree`)
	if got := c.Must("n2", "stat -c '%U %a' /unum/floats/tree/big; echo changed > /unum/floats/tree/none; install -m 600 /dev/null /unum/floats/private"); got != "nobody 644\n" {
		t.Errorf("an uploaded file: %q", got)
	}
	if got := c.Must("n1", setup+"rclone cat :webdav:tree/none"); got != "changed\n" {
		t.Errorf("a file that a program has changed: %q", got)
	}
	c.Must("n1", setup+`rclone cat :webdav:private 2>&1 | grep 403
		rclone purge :webdav:tree; test ! -e /unum/floats/tree
		UNUM key revoke $AWS_ACCESS_KEY_ID
		rclone ls :webdav: 2>&1 | grep 401`)
	remove(c)
}
