package harness

import (
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/control/view"
	"github.com/unum-os/unum/internal/job/migrate/criu"
	"github.com/unum-os/unum/internal/job/rootfs/registry/registrytest"
)

// HideRunc makes runc unusable in a node, and ShowRunc undoes that. InBox runs a command in the service box.
const (
	HideRunc = `r=$(readlink -f $(command -v runc)); echo $r > /run/runc-path; mount --bind /dev/null $r`
	ShowRunc = `umount $(cat /run/runc-path)`
	InBox    = "$zora service exec box "
)

// AwaitBox waits until the only replica of the service box is in a state on a node.
func (c ImageLab) AwaitBox(node, state string) {
	c.T.Helper()
	c.AwaitService("n1", "box", state+" on "+node, func(s view.ServiceJSON) bool {
		return len(s.Replicas) == 1 && s.Replicas[0].Node == node && s.Replicas[0].State == state
	})
}

// ImageLab is a cluster with a registry on n1's loopback address.
type ImageLab struct {
	HomeLab
	Reg  *registrytest.Registry // a second server outside the lab, with the same files and address
	Base []byte                 // a layer with busybox
	Dir  string
}

// Script prefixes a script so that it runs in c.Dir. $zora is unum as an ordinary user, $reg the registry, and $app an image there.
func (c ImageLab) Script(s string) string {
	return fmt.Sprintf(`cd %s; export DOCKER_CONFIG=%s/docker; zora="%sunum"; reg=%s; app=$reg/app:1; %s`, c.Dir, c.Home, AsZora, c.Reg.Host, s)
}

// Says is HomeLab.Says with the variables of Script.
func (c ImageLab) Says(script, want string) {
	c.T.Helper()
	c.HomeLab.Says(c.Script(script), want)
}

// Fails is HomeLab.Fails with the variables of Script.
func (c ImageLab) Fails(script string, code int, want string) {
	c.T.Helper()
	c.HomeLab.Fails(c.Script(script), code, want)
}

// Layer returns the files that a script makes. Its function add copies programs with their libraries.
func (c ImageLab) Layer(script string) []byte {
	return []byte(OnMachine(c.T, `umask 022; cd "$1"; add() { cp -L --parents "$@" $(ldd "$@" 2>/dev/null | grep -o '/[^ ]* ' | sort -u) .; }; `+script+"\ntar -c .", c.T.TempDir()))
}

// Push stores an image in the registry, with the layers on top of c.Base.
func (c ImageLab) Push(tag string, config v1.Config, layers ...[]byte) {
	c.Reg.Push(tag, c.Reg.Image(runtime.GOARCH, config, append([][]byte{c.Base}, layers...)...))
}

// UntilLogged waits until job $j has printed a word, and ends the script if the job ends first.
func UntilLogged(word string) string {
	return "until unum logs $j 2>&1 | grep -q '" + word + "'; do unum kill -0 $j || { unum logs $j; exit 1; }; sleep 0.05; done; "
}

// UpWithImages makes a lab of two nodes, whose registry has the image app:1 and knows zora.
func UpWithImages(t *testing.T, flags ...string) ImageLab {
	NeedRoot(t)
	testenv.Program(t, "busybox")
	home, err := os.MkdirTemp("/var/tmp", "unum-images")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(home) })
	files := filepath.Join(home, "registry")
	OnMachine(t, `cd "$1"; mkdir bin registry; cp "$2" bin/unum; chmod 755 . bin; chown 4711:4711 .`, home, BuiltBinary(t))
	c := ImageLab{Reg: registrytest.Start(t, files), HomeLab: HomeLab{Up(t, 2, flags...), home}, Dir: "/unum/w"}
	c.Base = c.Layer(`add /bin/busybox; for p in sh cat chmod echo id ln ls mkdir mv rm sleep stat touch; do ln -s busybox bin/$p; done
		mkdir -p etc/criu run/app srv/old var/cache; ln -s /run var/run; echo web:x:4833:4834::/srv:/bin/sh > etc/passwd; echo no-such-option > etc/criu/default.conf
		echo image | tee top srv/kept srv/gone srv/old/f > /dev/null; chown -R 4833:4834 top srv var/cache run/app`)
	c.Push("app:1", v1.Config{Entrypoint: []string{"sh", "-ec"}, Cmd: []string{`echo $(id -u) $(id -un) $PWD $HOME $A $B$C`}, Env: []string{"A=a", "B=b"}, User: "web", WorkingDir: "/srv"})
	c.Must("n1", "mkdir -m 777 /unum/w")
	c.Says("unum run --on n1 --detach docker-registry serve "+c.Reg.Config+" > /dev/null; until curl -s --noproxy '*' http://$reg/; do sleep 0.05; done", "")
	c.Fails("$zora run --image $app", 125, "try: unum image login")
	c.Says("echo "+registrytest.Password+" | $zora image login $reg -u ana", "logged in to "+c.Reg.Host+"\n")
	return c
}

// ImagePart is a subtest on an ImageLab.
type ImagePart struct {
	Name string
	Run  func(ImageLab)
}

// RunParts runs the subtests one after another.
func (c ImageLab) RunParts(parts []ImagePart) {
	for _, part := range parts {
		c.T.Run(part.Name, func(t *testing.T) {
			c := c
			c.Cluster = c.In(t)
			part.Run(c)
		})
	}
}

// changesLayer makes every kind of change, keeps files open, and shows the result after SIGUSR1.
const changesLayer = `'exec 3< kept 4> /var/cache/log; echo before >&4; rm -r gone old; mkdir old; echo new > old/g; ln old/g hard; ln -s hard soft; chmod 640 hard
	echo top >> /top; echo tmp > /tmp/t; echo shm > /dev/shm/s; trap "end=1" USR1; echo ready; until [ "$end" ]; do sleep 0.1 || :; done
	test -s /etc/hosts; echo after >&4; echo $(id -u) * old/* $(cat - /var/cache/log soft /top /tmp/t /dev/shm/s <&3) $(stat -c "%h %a %u" old/g)'`

// changesTop does the same in / itself.
const changesTop = `'mkdir /out; cd /out; exec 4> /log; echo before >&4; ln -s out /link; mv /top /out/moved; rm -r /srv
	trap "end=1" USR1; echo ready; until [ "$end" ]; do sleep 0.1 || :; done; echo after >&4; echo $(cat /log /link/moved; [ -e /top -o -e /srv ] || echo gone)'`

// CheckImageMigration checks that a job in an image keeps its changed files through a migration and a checkpoint.
func CheckImageMigration(c ImageLab) {
	testenv.CRIU(c.T, criu.Find)
	for unum, uid := range map[string]string{"$zora": "4711", "unum": "4833"} {
		c.Says("set -e; j=$("+unum+" run --on n1 --detach --image $app "+changesLayer+"); "+UntilLogged("ready")+`
			{ unum migrate $j n2; unum checkpoint $j; unum kill -KILL $j; unum wait $j || :; } > /dev/null
			j=$(unum restore $j --on n1); unum kill -USR1 $j; unum wait $j; unum logs $j`,
			"ready\n"+uid+" hard kept old soft old/g image before after new image top tmp shm 2 640 "+uid+"\n")
	}
	c.Push("app:root", v1.Config{User: "0"})
	for _, unum := range []string{"$zora", "unum"} {
		c.Says("set -e; j=$("+unum+" run --on n1 --detach --image $reg/app:root --mount top:/data sh -ec "+changesTop+"); "+UntilLogged("ready")+`
			{ unum migrate $j n2; unum checkpoint $j; unum kill -KILL $j; unum wait $j || :; } > /dev/null
			j=$(unum restore $j --on n1); unum kill -USR1 $j; unum wait $j; unum logs $j`, "ready\nbefore after image gone\n")
	}
	// CRIU ignores the image's settings for root too, and does not start if the job could give it others.
	for change, want := range map[string]string{":": "moved", "echo /top > /etc/ld.so.preload": "changed /etc/ld.so.preload", "chmod 777 /etc": "opened /etc", "chmod 777 /": "opened / "} {
		c.Says("j=$(unum run --on n1 --detach --image $reg/app:root sh -c '"+change+"; echo ready; exec sleep 1000'); "+UntilLogged("ready")+
			"out=$(unum migrate $j n2 2>&1 && echo moved); case $out in *'"+want+"'*) ;; *) echo $out; esac; unum kill $j; unum wait $j; echo $?", "143\n")
	}
}
