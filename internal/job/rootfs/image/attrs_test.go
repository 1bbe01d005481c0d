package image

import (
	"bytes"
	"fmt"
	"os"
	"strings"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/job/jobapi"
	fileattrs "github.com/unum-os/unum/internal/job/rootfs/attrs"
	"github.com/unum-os/unum/internal/job/rootfs/registry"
)

// pullAttributes also completes an image as release 0.3 stored it, after its tag has moved on.
func pullAttributes(p puller) {
	testenv.Root(p, "file capabilities")
	ping := file("ping", "")
	ping.PAXRecords = map[string]string{"SCHILY.xattr." + fileattrs.CapabilityName: "\x01\x00\x00\x02\x00\x20" + strings.Repeat("\x00", 14)}
	config := v1.Config{User: "7:8", StopSignal: "SIGRTMIN+3", Healthcheck: &v1.HealthConfig{Test: []string{"CMD", "ping"}, Interval: time.Minute}}
	ref := p.reg.Push("app:attrs", p.reg.Image("amd64", config,
		tarOf(ping, file("su", "").mode(0o4755), hardlink("su2", "su"), file("was", "").mode(0o4755), dir("data").owner(33)), tarOf(file("was", ""))))
	dir := must(p.pull(p.Context(), ref, "amd64"))
	ino := stat(dir).Ino
	verify := func() {
		p.Helper()
		c := must(jobapi.ReadImageConfig(bytes.NewReader(must(os.ReadFile(dir + jobapi.ImageConfigSuffix)))))
		got := fmt.Sprintf("%s %d %v %o %o %o %d %d", c.UserName, c.StopSignal, c.Healthcheck, stat(dir+"/su").Mode, stat(dir+"/was").Mode, stat(p.store).Mode,
			must(unix.Getxattr(dir+"/ping", fileattrs.CapabilityName, nil)), bytes.Count(must(os.ReadFile(dir+fileattrs.Suffix)), []byte("\n")))
		if got != "7:8 37 &{[CMD ping] 1m0s 0s 0s 0s 0} 104755 100644 40700 20 4" || Outdated(dir) || stat(dir).Ino != ino || Find(p.store, ref, "amd64") != dir {
			p.Error(got)
		}
	}
	verify()
	check(os.WriteFile(dir+jobapi.ImageConfigSuffix, wire.MustMarshal(jobapi.ImageConfig{}), 0o600))
	check(os.Remove(dir + fileattrs.Suffix))
	check(os.Chmod(dir+"/su", 0o755))
	check(unix.Removexattr(dir+"/ping", fileattrs.CapabilityName))
	p.reg.Push("app:attrs", p.reg.Image("amd64", v1.Config{}, topLayer))
	check(Complete(p.Context(), must(registry.New(ref, p.options)), dir, ref, "amd64"))
	verify()
}
