package runc

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/container"
	"github.com/unum-os/unum/internal/job/driver"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/rootfs/mounts"
)

type options = container.Options

const (
	asWeb  = "/usr/bin/setpriv --reuid 33 --regid 34 --clear-groups "
	status = "awk '/^(CapEff|NoNewPrivs|Seccomp):/ {print $2}' /proc/self/status; "
)

func withSecret(s *driver.Spec) { s.Secrets = map[string][]byte{"pw": []byte("sesame\n")} }

func withNetwork(s *driver.Spec) { s.Network = &jobstate.Network{Mode: jobstate.PrivateNetwork} }

func (r *rig) withVolume(s *driver.Spec) {
	s.Root.Mounts = &mounts.Set{Owner: r.user, List: []jobstate.Mount{{Kind: jobstate.BindMount, Source: r.d.Mount, Target: "/data"},
		{Kind: jobstate.BindMount, Source: r.d.Mount, Target: "/view", ReadOnly: true}}}
}

func TestDefaults(t *testing.T) {
	r := newRig(t, idmap.IDs{})
	r.prints(options{}, "echo $$ $(hostname) $HOSTNAME $HOME > /proc/1/fd/1; touch /top /tmp/a /unum/seen && "+status+
		asWeb+"sh -c 'cat /run/secrets/pw > /dev/stdout; /setid -u'", "1 db db /root 00000000a80425fb 0 2 sesame 0", withSecret)
	r.same(r.sh("ls shared; ls data/containers/*/upper | grep top; grep -r sesame data || true"), "seen top")
}

func TestConfinement(t *testing.T) {
	r := newRig(t, idmap.IDs{})
	r.prints(options{Confined: true}, `test -e /unum || echo hidden; mount -t tmpfs x /srv || echo mount; touch /view/x || echo ro
		for d in / /dev /dev/shm /data; do mknod $d/z c 1 5 && { head -c1 $d/z || echo nodev; }; done; head -c3 /dev/zero | wc -c
		grep -E ' /(sys|proc/sys|sys/fs/cgroup/.*) ' /proc/mounts | grep -c ' rw'`, "hidden mount ro nodev nodev nodev nodev 3 0", r.withVolume)
}

func TestOptions(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Services)
	testenv.Program(t, "tini-static")
	r := newRig(t, idmap.IDs{})
	r.image.UserName = "1001"
	for _, c := range []struct {
		options
		script, want string
	}{
		{options{}, "id -u; id -G; echo $HOME; " + status, "1001 0 / 0000000000000000 0 2"},
		{options{User: "web", GroupAdd: []string{"mail", "7"}}, "id -u; id -G; echo $HOME", "33 34 7 8 50 /srv"},
		{options{User: "5:6", Hostname: "a.b", ExtraHosts: []string{"c=10.1.1.1"}}, "id -G; cat /etc/hostname /etc/hosts", "6 a.b 10.1.1.1 c 127.0.1.1 a.b 10.0.0.1 first.unum"},
		{options{User: "0", CapDrop: []string{"ALL"}, CapAdd: []string{"cap_net_admin"}}, status, "0000000000001000 0 2"},
		{options{SecurityOptions: []string{"no-new-privileges:true", "seccomp=unconfined"}}, "/setid -u; " + status, "1001 0000000000000000 1 0"},
		{options{User: "0", Privileged: true}, "mount -t tmpfs x /srv && mknod /dev/z c 1 5 && head -c1 /dev/z | wc -c; ls /dev/fuse", "1 /dev/fuse"},
		{options{Devices: []string{"/dev/zero:/dev/sub/z:rw"}}, "head -c2 /dev/sub/z | wc -c", "2"},
		{options{User: "0", ReadOnly: true}, "touch /x || touch /dev/shm/x; ls /dev/shm", "x"},
		{options{Init: true}, "cat /proc/1/comm; echo $PPID", "init 1"},
		{options{TTY: true}, "tty; echo $TERM >&2", "/dev/pts/0 xterm"},
		{options{StdinOpen: true}, "timeout 1 cat; echo $?", "143"},
		{options{ShmSize: 5 << 20, Ulimits: []string{"nofile=100:200"}}, "df -m /dev/shm | awk 'NR==2 {print $2}'; ulimit -Sn; ulimit -Hn", "5 100 200"},
		{options{Sysctls: []string{"net.core.somaxconn=77", "kernel.msgmax=999"}}, "sysctl -n net.core.somaxconn kernel.msgmax net.ipv4.ip_unprivileged_port_start", "77 999 0"},
		{options{SecretFiles: []container.SecretFile{{Secret: "pw", Target: "/etc/a/key", UID: 1001, GID: 3, Mode: 0o600}}},
			"stat -c '%u %g %a' /etc/a/key; echo x > /etc/a/key; cat /etc/a/key /run/secrets/pw", "1001 3 600 sesame"},
	} {
		r.prints(c.options, c.script, c.want, withNetwork, withSecret)
	}
}

func TestOrdinaryUser(t *testing.T) {
	r := newRig(t, ana)
	r.sh("cd shared; for u in 0 33; do echo leak > of$u; chown $u of$u; done; echo team > team; chgrp 4200 team; chmod 640 *")
	const others = "cat of0 of33; chown 0 of33 || echo refused; "
	r.prints(options{Confined: true}, "cd /data; id -u; stat -c %u /srv; touch own; mkdir db; chown 33:34 db; "+others+
		asWeb+"sh -c 'touch db/table; cat /run/secrets/pw > /dev/stdout; /setid -u'", "0 33 refused sesame 0", r.withVolume, withSecret, withNetwork)
	first, _ := container.Subordinate(ana.UID)
	r.same(r.sh("stat -c '%u %g' shared/own shared/db/table"), fmt.Sprint("4001 4100 ", first+32, first+33))

	const self, want = others + "id -un; id -G; touch /top /run/a && cat team /run/secrets/pw; " + status, "refused unum 4100 4200 team sesame 0000000000000000 1 2"
	r.prints(options{}, "cd /unum; "+self, want, withSecret)
	r.prints(options{Confined: true, User: "4001:4100"}, "cd /data; "+self, want, r.withVolume, withSecret)
}

func TestOrdinaryUserOwnsStreamsAndNetwork(t *testing.T) {
	r := newRig(t, ana)
	j := r.start(options{Confined: true}, "chown web /dev/stdout /dev/stderr && ls /sys/class/net; grep -cE ' (sysfs|cgroup2?) rw' /proc/mounts; "+idle, withNetwork).await("ready")
	inside := fmt.Sprint("nsenter -n -t ", j.PID(), " cat ")
	r.same(j.output("out"), r.sh(inside+`/proc/net/dev | grep -o '[^ ]*:' | sort | tr -d '\n' | tr : ' '`)+"0 ready")
	const groups = "/proc/sys/net/ipv4/ping_group_range"
	r.same(r.sh(inside+groups), r.sh("unshare -n sh -c 'echo 0 4294967294 > "+groups+"' 2> /dev/null && printf '0 4294967294' || printf '0 2147483647'"))
}

func TestRootsImageForAnotherUser(t *testing.T) {
	r := newRig(t, idmap.IDs{})
	r.prints(options{}, "/setid -u; "+status, "4001 0000000000000000 1 2", func(s *driver.Spec) { s.User = ana })
}

func TestImageCannotChooseGroups(t *testing.T) {
	for _, puller := range []idmap.IDs{{}, ana} {
		r := newRig(t, puller)
		for _, gid := range []string{"0", "42"} {
			r.sh("echo 4200:x:" + gid + ": > " + r.imageDir() + "/etc/group; echo leak > shared/f; chgrp " + gid + " shared/f; chmod 640 shared/f")
			if j, err := r.try(options{}, "cat /unum/f || echo denied", func(s *driver.Spec) { s.User = ana }); err == nil {
				j.wait()
				r.same(j.output("out"), "denied")
			} else if !strings.Contains(err.Error(), "setgroups") {
				t.Error(err)
			}
		}
	}
}

func TestDirectoryOfDevices(t *testing.T) {
	r := newRig(t, idmap.IDs{})
	dir := strings.TrimSpace(r.sh("d=$(mktemp -d /dev/unum-test-XXXXXX); chmod 755 $d; mknod -m 660 $d/z c 1 5; chgrp 4200 $d/z; echo $d"))
	defer os.RemoveAll(dir)
	r.prints(options{Devices: []string{dir + ":/a"}}, "for d in /a /b; do echo > $d/z && echo io; mknod $d/n c 1 5 || echo ro; done; head -c1 /c/zero || echo nodev",
		"io ro io ro nodev", func(s *driver.Spec) {
			s.Root.Mounts = &mounts.Set{List: []jobstate.Mount{{Kind: jobstate.BindMount, Source: dir, Target: "/b"}, {Kind: jobstate.BindMount, Source: "/dev", Target: "/c"}}}
		})
	newRig(t, ana).prints(options{TTY: true}, "head -c2 "+dir+"/z | wc -c", "2")
}

func TestRefusals(t *testing.T) {
	r := newRig(t, ana)
	refused := func(want string, o options, edits ...func(*driver.Spec)) {
		t.Helper()
		_, err := r.try(o, "true", edits...)
		if e, ok := errors.AsType[*driver.StartError](err); !ok || !strings.Contains(e.Text, want) {
			t.Errorf("%+v: %v; want %q", o, err, want)
		}
	}
	refused("may be privileged", options{Privileged: true})
	refused("needs a private network", options{Sysctls: []string{"net.core.somaxconn=5"}})
	refused("only as its user 4001", options{User: "0"})
	refused("only its user's groups", options{GroupAdd: []string{"0"}})
	refused(`"joe" is not in its /etc/passwd`, options{Confined: true, User: "joe"})
	refused("up to 65535", options{Confined: true, User: "70000"})
	refused("exceeds 100", options{Ulimits: []string{"nofile=101"}}, func(s *driver.Spec) {
		s.Program.Rlimits = []jobapi.Rlimit{{Resource: unix.RLIMIT_NOFILE, Cur: 100, Max: 100}}
	})
	refused(`"typo": executable file not found`, options{}, func(s *driver.Spec) { s.Program.Argv[0] = []byte("typo") })
	refused("UTF-8", options{}, func(s *driver.Spec) { s.Program.Argv[2] = []byte("\xff") })
	r.sh("mkdir -p shared/private/open; chmod 700 shared/private")
	refused("permission denied", options{}, func(s *driver.Spec) { s.Program.Cwd = []byte("/unum/private/open") })
}

func TestWithoutRunc(t *testing.T) {
	r := newRig(t, idmap.IDs{})
	t.Setenv(Env, "/no/runc")
	r.prints(options{}, "echo $PPID; "+asWeb+"cat /run/secrets/pw", "1 sesame", withSecret)
	_, err := r.try(options{Confined: true}, "true")
	if e, ok := errors.AsType[*driver.StartError](err); !ok || !e.Lacks || !strings.Contains(e.Text, "doctor --fix") {
		t.Errorf("%v; want a refusal that lets another node try", err)
	}
}
