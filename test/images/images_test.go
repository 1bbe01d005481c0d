package images

import (
	"strings"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/job/migrate/criu"
	"github.com/unum-os/unum/test/harness"
)

func TestImagesAndModules(t *testing.T) {
	testenv.Declare(t, testenv.Quick, testenv.Images)
	t.Parallel()
	harness.UpWithImages(t).RunParts([]harness.ImagePart{{Name: "run", Run: imagesRun}, {Name: "move", Run: harness.CheckImageMigration}, {Name: "remove", Run: imagesInUse}, {Name: "service", Run: imageService}, {Name: "servers", Run: imagesOfServers}, {Name: "wasm", Run: wasmJobs}})
}

func imagesRun(c harness.ImageLab) {
	c.Says("export A=caller C=caller; unum run --image $app; $zora run --on n2 -e B=set --image $app", "4833 web /srv /srv a b\n4711 unum /srv /srv a set\n")
	c.Says("$zora run --image $app --entrypoint ls --workdir /var", "cache\nrun\n")
	// Each job has its own layer, and a stored image needs no registry.
	c.Says(`for i in 1 2; do DOCKER_CONFIG=/none $zora run --on n2 --image $app 'mkdir /var/cache/x /run/x /run/app/x /tmp/x /dev/shm/x /etc/x; rm gone; echo more >> kept; cat kept'; done`, "image\nmore\nimage\nmore\n")
	c.Fails("$zora run --image $app 'rm -f /etc/ld.so.preload'", 1, "not permitted")
	c.Says("$zora submit --wait --out queued.out -e B=queued --image $app > /dev/null; cat queued.out", "4711 unum /srv /srv a queued\n")
	c.Says("echo hush | unum secret set word; unum submit --wait --out secret.out --secret word --image $app 'id -u; cat /run/secrets/word' > /dev/null; cat secret.out", "4833\nhush\n")
	// The layer would cover the mode of another user's directory in an image.
	c.Says(`mkdir -p parent/closed /unum/.roots/4711/inside; python3 -c 'import ctypes
c = ctypes.CDLL(None, use_errno=True); store = b"/unum/.roots/4711/"; open("file", "w")
for a, b, exchange in (b"parent", store + b"new", 0), (store + b"inside", b"new", 0), (b"file", store + b"inside", 2):
	print(c.renameat2(-100, a, -100, b, exchange) and ctypes.get_errno())'; rmdir /unum/.roots/4711/inside`, "18\n18\n18\n") // EXDEV
	c.Says("$zora run --image $app 'mkdir /new; touch /tmp/f; ln /tmp/f /new/f; rm /top; ls /new'", "f\n")
	for _, guarded := range []string{"mv /etc /old", "mv /run /old", "chmod 777 /"} { // CRIU reads them as root
		c.Fails("$zora run --image $app '"+guarded+"'", 1, "not permitted")
	}
	c.Push("app:numeric", v1.Config{User: "1001"})
	c.Says("unum run --image $reg/app:numeric sh -c 'id -u; id -g; mkdir /new 2> /dev/null || echo denied'", "1001\n0\ndenied\n")
	c.Push("app:root", v1.Config{User: "0"})
	c.Says("$zora run --image $reg/app:root sh -c 'id -u; pwd'", "4711\n/unum/w\n")
	c.Fails("$zora run --image $reg/app:root", 125, "names no command")
	c.Fails("$zora run --image $reg/app:root python3", 127, "not found")
	c.Fails("$zora run --image $reg/app:none", 125, "not found in the registry")
	c.Fails("$zora run --image $app --root home", 125, "cannot be combined")
	c.Fails("$zora submit --out /tmp/lost --image $app", 125, "must be in /unum")
}

func imagesInUse(c harness.ImageLab) {
	c.Push("app:used", v1.Config{Cmd: []string{"sleep", "1000"}})
	c.Says(`for start in "run --detach --on n2" "submit --hold"; do
		j=$($zora $start --image $reg/app:used); $zora image remove $reg/app:used 2>&1 | grep -c "used by job $j"; $zora image prune --all | grep app:used
		unum kill $j > /dev/null; unum wait $j 2> /dev/null; done
		$zora image remove $reg/app:used | cut -c1-7; $zora image list --json; ls -A /unum/.roots/4711`, "1\n1\nremoved\n[]\n")
}

// imageService: a service keeps its image after the tag has moved, and while it has no replica.
func imageService(c harness.ImageLab) {
	version := func(n string) {
		c.Push("app:web", v1.Config{Cmd: []string{"sh", "-c", "echo " + n + " > /unum/w/version; exec sleep 1000"}})
	}
	version("1")
	c.Says("$zora service create web --replicas 0 --image $reg/app:web > /dev/null", "")
	version("2")
	c.Says(`$zora image pull -q $reg/app:web > /dev/null; $zora image prune; $zora image list | grep -c '^- .* service web'
		$zora service scale web 1 > /dev/null || exit; until [ -s version ]; do sleep 0.05; done; cat version
		$zora service remove web > /dev/null; until $zora image prune | grep -q removed; do sleep 0.05; done; $zora image list | grep -c linux/`, "1\n1\n1\n")
}

// imagesOfServers runs nginx and PostgreSQL, laid out as in their official images, and moves them.
func imagesOfServers(c harness.ImageLab) {
	if !testenv.Runs(testenv.Torture) {
		return
	}
	testenv.Program(c.T, "/usr/sbin/nginx")
	testenv.CRIU(c.T, criu.Find)
	c.Push("nginx:1", v1.Config{Cmd: []string{"nginx", "-g", "daemon off;"}}, c.Layer(`add /usr/sbin/nginx; mkdir -p etc/nginx var/lib/nginx var/log/nginx; echo web:x:4834: > etc/group
		ln -s /dev/stdout var/log/nginx/access.log; ln -s /dev/stderr var/log/nginx/error.log
		echo 'user web; error_log /var/log/nginx/error.log notice; pid /var/run/nginx.pid; events {} http { server { listen 127.0.0.1:8080; root /srv; } }' > etc/nginx/nginx.conf`))
	const get, stop = "curl -s --noproxy '*' http://127.0.0.1:8080/kept; ", "unum kill $j; unum wait $j"
	nginx := " run --on n1 --detach --image $reg/nginx:1); " + harness.UntilLogged("start worker process ") + get
	c.Says("set -e; j=$(unum"+nginx+stop, "image\n")
	c.Says("set -e; j=$($zora"+nginx+"unum migrate $j n2 > /dev/null; unum run --on n2 "+get+stop, "image\nimage\n")
	c.Says("unum service create site --port 8081:8080 --image $reg/nginx:1 > /dev/null && "+strings.Replace(get, "8080", "8081", 1)+"unum service remove site > /dev/null", "image\n")
	c.Says("unum service create other --user nobody --image $app -- 'id -u > /unum/w/other; sleep 1000' > /dev/null && cat other; unum service remove other > /dev/null", "65534\n")

	bin := strings.TrimSpace(harness.OnMachine(c.T, "ls -d /usr/lib/postgresql/*/bin | tail -1"))
	c.Push("postgres:1", v1.Config{Cmd: []string{"sh", "/start"}, Env: []string{"PATH=/bin:/usr/bin:" + bin, "PGDATA=/var/lib/data"}},
		c.Layer(`b=`+bin+`; add $b/postgres $b/initdb ${b%bin}lib/plpgsql.so ${b%bin}lib/dict_snowball.so /usr/bin/setpriv; cp -r --parents /usr/share/postgresql /usr/share/zoneinfo/Etc .
		mkdir -p run/postgresql var/lib/data; chown 4833 run/postgresql; cat > start <<'END'
[ $(id -u) != 0 ] || { busybox chown web $PGDATA; exec /usr/bin/setpriv --reuid 4833 --regid 4834 --clear-groups sh /start; }
initdb -U postgres && exec postgres -c shared_buffers=8MB
END`))
	psql := bin + "/psql -qAt -h 127.0.0.1 -U postgres -c "
	for _, unum := range []string{"unum", "$zora"} {
		c.Says("set -e; j=$("+unum+" run --on n1 --detach --image $reg/postgres:1); "+harness.UntilLogged("ready to accept")+psql+"'create table t as select 42'; "+
			"unum migrate $j n2 > /dev/null; unum run --on n2 "+psql+"'table t'; "+stop, "42\n")
	}
}
