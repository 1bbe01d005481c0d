package test

import (
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/job/migrate/criu"
	"github.com/unum-os/unum/internal/job/rootfs/registry/registrytest"
)

// images is a cluster with a registry on n1's loopback address.
type images struct {
	world
	reg  *registrytest.Registry // a second server outside the lab, with the same files and address
	base []byte                 // a layer with busybox
	dir  string
}

// script runs in c.dir. $zora is unum as an ordinary user, $reg the registry, and $app an image there.
func (c images) script(s string) string {
	return fmt.Sprintf(`cd %s; export DOCKER_CONFIG=%s/docker; zora="%sunum"; reg=%s; app=$reg/app:1; %s`, c.dir, c.home, asZora, c.reg.Host, s)
}

func (c images) says(script, want string) {
	c.t.Helper()
	c.world.says(c.script(script), want)
}

func (c images) fails(script string, code int, want string) {
	c.t.Helper()
	c.world.fails(c.script(script), code, want)
}

// layer returns the files that a script makes. Its function add copies programs with their libraries.
func (c images) layer(script string) []byte {
	return []byte(onMachine(c.t, `umask 022; cd "$1"; add() { cp -L --parents "$@" $(ldd "$@" 2>/dev/null | grep -o '/[^ ]* ' | sort -u) .; }; `+script+"\ntar -c .", c.t.TempDir()))
}

func (c images) push(tag string, config v1.Config, layers ...[]byte) {
	c.reg.Push(tag, c.reg.Image(runtime.GOARCH, config, append([][]byte{c.base}, layers...)...))
}

// untilLogged waits until job $j has printed a word, and ends the script if the job ends first.
func untilLogged(word string) string {
	return "until unum logs $j 2>&1 | grep -q '" + word + "'; do unum kill -0 $j || { unum logs $j; exit 1; }; sleep 0.05; done; "
}

func TestImagesAndModules(t *testing.T) {
	testenv.Declare(t, testenv.Quick, testenv.Images)
	t.Parallel()
	upWithImages(t).runParts([]imagesPart{{"run", imagesRun}, {"move", imagesMove}, {"remove", imagesInUse}, {"service", imageService}, {"servers", imagesOfServers}, {"wasm", wasmJobs}})
}

func upWithImages(t *testing.T, flags ...string) images {
	needRoot(t)
	testenv.Program(t, "busybox")
	home, err := os.MkdirTemp("/var/tmp", "unum-images")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(home) })
	files := filepath.Join(home, "registry")
	onMachine(t, `cd "$1"; mkdir bin registry; cp "$2" bin/unum; chmod 755 . bin; chown 4711:4711 .`, home, builtBinary(t))
	c := images{reg: registrytest.Start(t, files), world: world{up(t, 2, flags...), home}, dir: "/unum/w"}
	c.base = c.layer(`add /bin/busybox; for p in sh cat chmod echo id ln ls mkdir mv rm sleep stat touch; do ln -s busybox bin/$p; done
		mkdir -p etc/criu run/app srv/old var/cache; ln -s /run var/run; echo web:x:4833:4834::/srv:/bin/sh > etc/passwd; echo no-such-option > etc/criu/default.conf
		echo image | tee top srv/kept srv/gone srv/old/f > /dev/null; chown -R 4833:4834 top srv var/cache run/app`)
	c.push("app:1", v1.Config{Entrypoint: []string{"sh", "-ec"}, Cmd: []string{`echo $(id -u) $(id -un) $PWD $HOME $A $B$C`}, Env: []string{"A=a", "B=b"}, User: "web", WorkingDir: "/srv"})
	c.must("n1", "mkdir -m 777 /unum/w")
	c.says("unum run --on n1 --detach docker-registry serve "+c.reg.Config+" > /dev/null; until curl -s --noproxy '*' http://$reg/; do sleep 0.05; done", "")
	c.fails("$zora run --image $app", 125, "try: unum image login")
	c.says("echo "+registrytest.Password+" | $zora image login $reg -u ana", "logged in to "+c.reg.Host+"\n")
	return c
}

type imagesPart struct {
	name string
	run  func(images)
}

func (c images) runParts(parts []imagesPart) {
	for _, part := range parts {
		c.t.Run(part.name, func(t *testing.T) {
			c := c
			c.cluster = c.in(t)
			part.run(c)
		})
	}
}

func imagesRun(c images) {
	c.says("export A=caller C=caller; unum run --image $app; $zora run --on n2 -e B=set --image $app", "4833 web /srv /srv a b\n4711 unum /srv /srv a set\n")
	c.says("$zora run --image $app --entrypoint ls --workdir /var", "cache\nrun\n")
	// Each job has its own layer, and a stored image needs no registry.
	c.says(`for i in 1 2; do DOCKER_CONFIG=/none $zora run --on n2 --image $app 'mkdir /var/cache/x /run/x /run/app/x /tmp/x /dev/shm/x /etc/x; rm gone; echo more >> kept; cat kept'; done`, "image\nmore\nimage\nmore\n")
	c.fails("$zora run --image $app 'rm -f /etc/ld.so.preload'", 1, "not permitted")
	c.says("$zora submit --wait --out queued.out -e B=queued --image $app > /dev/null; cat queued.out", "4711 unum /srv /srv a queued\n")
	c.says("echo hush | unum secret set word; unum submit --wait --out secret.out --secret word --image $app 'id -u; cat /run/secrets/word' > /dev/null; cat secret.out", "4833\nhush\n")
	// The layer would cover the mode of another user's directory in an image.
	c.says(`mkdir -p parent/closed /unum/.roots/4711/inside; python3 -c 'import ctypes
c = ctypes.CDLL(None, use_errno=True); store = b"/unum/.roots/4711/"; open("file", "w")
for a, b, exchange in (b"parent", store + b"new", 0), (store + b"inside", b"new", 0), (b"file", store + b"inside", 2):
	print(c.renameat2(-100, a, -100, b, exchange) and ctypes.get_errno())'; rmdir /unum/.roots/4711/inside`, "18\n18\n18\n") // EXDEV
	c.push("app:root", v1.Config{User: "0"})
	c.says("$zora run --image $reg/app:root sh -c 'id -u; pwd'", "4711\n/unum/w\n")
	c.fails("$zora run --image $reg/app:root", 125, "names no command")
	c.fails("$zora run --image $reg/app:root python3", 127, "not found")
	c.fails("$zora run --image $reg/app:none", 125, "not found in the registry")
	c.fails("$zora run --image $app --root home", 125, "cannot be combined")
	c.fails("$zora submit --out /tmp/lost --image $app", 125, "must be in /unum")
}

// changesLayer makes every kind of change, keeps files open, and shows the result after SIGUSR1.
const changesLayer = `'exec 3< kept 4> /var/cache/log; echo before >&4; rm -r gone old; mkdir old; echo new > old/g; ln old/g hard; ln -s hard soft; chmod 640 hard
	echo top >> /top; echo tmp > /tmp/t; echo shm > /dev/shm/s; trap "end=1" USR1; echo ready; until [ "$end" ]; do sleep 0.1 || :; done
	test -s /etc/hosts; echo after >&4; echo $(id -u) * old/* $(cat - /var/cache/log soft /top /tmp/t /dev/shm/s <&3) $(stat -c "%h %a %u" old/g)'`

func imagesMove(c images) {
	testenv.CRIU(c.t, criu.Find)
	for unum, uid := range map[string]string{"$zora": "4711", "unum": "4833"} {
		c.says("set -e; j=$("+unum+" run --on n1 --detach --image $app "+changesLayer+"); "+untilLogged("ready")+`
			{ unum migrate $j n2; unum checkpoint $j; unum kill -KILL $j; unum wait $j || :; } > /dev/null
			j=$(unum restore $j --on n1); unum kill -USR1 $j; unum wait $j; unum logs $j`,
			"ready\n"+uid+" hard kept old soft old/g image before after new image top tmp shm 2 640 "+uid+"\n")
	}
	// CRIU ignores the image's settings for root too, and does not start if the job could give it others.
	c.push("app:root", v1.Config{User: "0"})
	for change, want := range map[string]string{":": "moved", "echo /top > /etc/ld.so.preload": "changed /etc/ld.so.preload", "chmod 777 /etc": "opened /etc"} {
		c.says("j=$(unum run --on n1 --detach --image $reg/app:root sh -c '"+change+"; echo ready; exec sleep 1000'); "+untilLogged("ready")+
			"out=$(unum migrate $j n2 2>&1 && echo moved); case $out in *'"+want+"'*) ;; *) echo $out; esac; unum kill $j; unum wait $j; echo $?", "143\n")
	}
}

func imagesInUse(c images) {
	c.push("app:used", v1.Config{Cmd: []string{"sleep", "1000"}})
	c.says(`for start in "run --detach --on n2" "submit --hold"; do
		j=$($zora $start --image $reg/app:used); $zora image remove $reg/app:used 2>&1 | grep -c "used by job $j"; $zora image prune --all | grep app:used
		unum kill $j > /dev/null; unum wait $j 2> /dev/null; done
		$zora image remove $reg/app:used | cut -c1-7; $zora image list --json; ls -A /unum/.roots/4711`, "1\n1\nremoved\n[]\n")
}

// imageService: a service keeps its image after the tag has moved, and while it has no replica.
func imageService(c images) {
	version := func(n string) {
		c.push("app:web", v1.Config{Cmd: []string{"sh", "-c", "echo " + n + " > /unum/w/version; exec sleep 1000"}})
	}
	version("1")
	c.says("$zora service create web --replicas 0 --image $reg/app:web > /dev/null", "")
	version("2")
	c.says(`$zora image pull -q $reg/app:web > /dev/null; $zora image prune; $zora image list | grep -c '^- .* service web'
		$zora service scale web 1 > /dev/null || exit; until [ -s version ]; do sleep 0.05; done; cat version
		$zora service remove web > /dev/null; until $zora image prune | grep -q removed; do sleep 0.05; done; $zora image list | grep -c linux/`, "1\n1\n1\n")
}

// imagesOfServers runs nginx and PostgreSQL, laid out as in their official images, and moves them.
func imagesOfServers(c images) {
	if !testenv.Runs(testenv.Torture) {
		return
	}
	testenv.Program(c.t, "/usr/sbin/nginx")
	testenv.CRIU(c.t, criu.Find)
	c.push("nginx:1", v1.Config{Cmd: []string{"nginx", "-g", "daemon off;"}}, c.layer(`add /usr/sbin/nginx; mkdir -p etc/nginx var/lib/nginx var/log/nginx; echo web:x:4834: > etc/group
		ln -s /dev/stdout var/log/nginx/access.log; ln -s /dev/stderr var/log/nginx/error.log
		echo 'user web; error_log /var/log/nginx/error.log notice; pid /var/run/nginx.pid; events {} http { server { listen 127.0.0.1:8080; root /srv; } }' > etc/nginx/nginx.conf`))
	const get, stop = "curl -s --noproxy '*' http://127.0.0.1:8080/kept; ", "unum kill $j; unum wait $j"
	nginx := " run --on n1 --detach --image $reg/nginx:1); " + untilLogged("start worker process ") + get
	c.says("set -e; j=$(unum"+nginx+stop, "image\n")
	c.says("set -e; j=$($zora"+nginx+"unum migrate $j n2 > /dev/null; unum run --on n2 "+get+stop, "image\nimage\n")
	c.says("unum service create site --port 8081:8080 --image $reg/nginx:1 > /dev/null && "+strings.Replace(get, "8080", "8081", 1)+"unum service remove site > /dev/null", "image\n")
	c.says("unum service create other --user nobody --image $app -- 'id -u > /unum/w/other; sleep 1000' > /dev/null && cat other; unum service remove other > /dev/null", "65534\n")

	bin := strings.TrimSpace(onMachine(c.t, "ls -d /usr/lib/postgresql/*/bin | tail -1"))
	c.push("postgres:1", v1.Config{Cmd: []string{"sh", "/start"}, Env: []string{"PATH=/bin:/usr/bin:" + bin, "PGDATA=/var/lib/data"}},
		c.layer(`b=`+bin+`; add $b/postgres $b/initdb ${b%bin}lib/plpgsql.so ${b%bin}lib/dict_snowball.so /usr/bin/setpriv; cp -r --parents /usr/share/postgresql /usr/share/zoneinfo/Etc .
		mkdir -p run/postgresql var/lib/data; chown 4833 run/postgresql; cat > start <<'END'
[ $(id -u) != 0 ] || { busybox chown web $PGDATA; exec /usr/bin/setpriv --reuid 4833 --regid 4834 --clear-groups sh /start; }
initdb -U postgres && exec postgres -c shared_buffers=8MB
END`))
	psql := bin + "/psql -qAt -h 127.0.0.1 -U postgres -c "
	for _, unum := range []string{"unum", "$zora"} {
		c.says("set -e; j=$("+unum+" run --on n1 --detach --image $reg/postgres:1); "+untilLogged("ready to accept")+psql+"'create table t as select 42'; "+
			"unum migrate $j n2 > /dev/null; unum run --on n2 "+psql+"'table t'; "+stop, "42\n")
	}
}
