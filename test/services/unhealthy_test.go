package services

import (
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/control/view"
	"github.com/unum-os/unum/test/harness"
)

func TestBrokenHealthCheck(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Services)
	testenv.Program(t, "runc")
	t.Parallel()
	c := harness.UpWithImages(t)
	c.Push("site:1", v1.Config{StopSignal: "KILL", Cmd: []string{"busybox", "httpd", "-f", "-p", "80", "-h", "/srv"}})
	c.Says(`unum https allow `+shopHost+` 4711 >&2; unum https ca > roots.pem; cat > compose.yaml <<END
name: shop
services:
  web: {image: "$reg/site:1", ports: ["8080:80"], x-unum: {hosts: [`+shopHost+`]}, healthcheck: {test: ls /well, interval: 1s}}
  eager: {image: "$reg/site:1", depends_on: [web]}
  patient: {image: "$reg/site:1", depends_on: {web: {condition: service_healthy}}}
END`, "")
	c.Fails("$zora apply > said 2>&1; code=$?; cat said; exit $code", 1, "do not run as the files say: shop-web, shop-patient\n")
	c.Says("grep -o 'keeps running.*\\|does not run: .*' said", "keeps running, and its ports stay open\ndoes not run: its dependency shop-web is unhealthy\n")
	for _, n := range []string{"n1", "n2"} {
		c.Says(fetchVia(n)+"http://"+n+":8080/kept https://"+shopHost+"/kept", "image\nimage\n")
		harness.Until(t, n+" reports the check", harness.HangLimit, func() bool {
			_, code := c.Sh(n, "UNUM status | grep 'shop-web.*keeps failing'")
			return code == 0
		})
	}
	c.Says("$zora app list | grep -c unhealthy; unum service list | grep -c 'shop-web .* unhealthy'", "1\n1\n")
	c.Says("$zora service exec shop-web touch /well", "")
	c.AwaitService("n1", "shop-patient", "running", func(s view.ServiceJSON) bool { return s.State == "running" })
	c.Says("$zora apply | tail -1; unum status | grep -c 'keeps failing' || :", "application shop is running\n0\n")
}
