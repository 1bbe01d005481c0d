package images

import (
	"fmt"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/job/container"
	"github.com/unum-os/unum/internal/job/migrate/criu"
	"github.com/unum-os/unum/test/harness"
)

func TestMounts(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Images)
	t.Parallel()
	harness.UpWithImages(t).RunParts([]harness.ImagePart{{Name: "jobs", Run: mountsOfJobs}, {Name: "move", Run: mountsMove}, {Name: "services", Run: mountsOfServices}, {Name: "pin", Run: mountsPin}, {Name: "snapshot", Run: imagesOutliveRestore},
		{Name: "owners", Run: mountsKeepOwners}})
}

func mountsOfJobs(c harness.ImageLab) {
	c.Says(`for n in n1 n2; do $zora run --on $n --image $app --mount v:/srv "cat kept; echo $n >> kept" & done > /dev/null; wait
		$zora submit --wait --out /dev/null --image $app --mount v:/v 'echo queued >> /v/kept' > /dev/null
		sort /unum/.volumes/4711/v/kept; ls -A /unum/.volumes/4711`, "image\nn1\nn2\nqueued\nv\n")
	c.Says("unum run --image $app --mount v:/srv 'cat kept; stat -c %u . old/f'", "image\n4833\n4833\n")
	c.Fails("$zora run --image $app --mount v:/srv:ro 'rm -f kept'", 1, "Read-only")
	c.Fails("$zora run --image $app --mount /unum/.volumes/0/v:/x :", 125, "permission denied")
	c.Fails(harness.AsZora+"ln -s . link; unum run --image $app --mount ./link:/x :", 125, "another user's symbolic link")
	c.Fails("unum run --mount v:/x true", 125, "needs --image")
}

func mountsMove(c harness.ImageLab) {
	testenv.CRIU(c.T, criu.Find)
	c.Says(`set -e; echo conf > conf; j=$($zora run --on n1 --detach --image $app --mount m:/srv --mount ./conf:/var/a/b/conf:ro --mount ./out:/out --mount /etc/localtime:/etc/localtime \
		'exec 4> log; echo before >&4; trap "end=1" USR1; echo ready; until [ "$end" ]; do sleep 0.1 || :; done; echo after >&4; cat log /var/a/b/conf > /out/f'); `+harness.UntilLogged("ready")+`
		{ unum migrate $j n2; unum checkpoint $j; unum kill -KILL $j; unum wait $j || :; } > /dev/null
		j=$(unum restore $j --on n1); unum kill -USR1 $j; unum wait $j; cat out/f`, "before\nafter\nconf\n")
	for mount, why := range map[string]string{"/tmp:/x": "local to its node", "type=tmpfs,target=/x": "has a tmpfs"} {
		c.Says("j=$(unum run --on n1 --detach --image $app --mount "+mount+" 'sleep 999'); unum migrate $j n2 2>&1 | grep -c '"+why+"'; unum kill $j", "1\n")
	}
}

func mountsOfServices(c harness.ImageLab) {
	for _, tag := range []string{"1", "2"} {
		c.Push("db:"+tag, v1.Config{Volumes: map[string]struct{}{"/srv": {}}, Env: []string{"V=" + tag}, StopSignal: "KILL",
			Cmd: []string{"sh", "-c", "echo $V $(cat /conf) >> /srv/kept; exec sleep 999"}})
	}
	c.Says(`set -e; cd /tmp; apply() { echo $2 > conf; printf '[service.db]\nimage = "%s"\nmounts = ["./conf:/conf:ro"]' $reg/db:$1 | $zora apply - >&2; }
		apply 1 a; apply 1 a; apply 1 b; $zora service remove db >&2; apply 2 b; cat /unum/.volumes/4711/db._srv/kept`, "image\n1 a\n1 b\n2 b\n")
	c.Push("db:3", v1.Config{Volumes: map[string]struct{}{"/srv": {}}, Cmd: []string{"sh", "-c", "echo converted >> /srv/kept; exit 1"}})
	c.Fails("$zora service update db --image $reg/db:3", 1, "the previous image does not return")
	c.Says("f=/unum/.volumes/4711/db._srv/kept; tail -1 $f; $zora service rollback db > /dev/null && tail -1 $f", "converted\n2 b\n")
	c.Fails("$zora service scale db 2", 125, "would write to the same files")
	c.Fails("$zora service create old --image $reg/db:1 --mount db._srv:/srv", 125, "service db already runs this or another version")
	c.Fails("$zora service volumes --remove db._srv", 125, "used by service db")
	c.Fails("unum service volumes --remove db._srv", 125, "you have no volume")
	subordinate, _ := container.Subordinate(4711)
	c.Says(`set -e; $zora service remove db >&2; chown -R `+fmt.Sprint(subordinate)+` /unum/.volumes/4711/db._srv
		$zora service volumes --remove db._srv; ! ls -A /unum/.volumes/4711 | grep db`, "volume db._srv is removed\n")
}

// mountsPin: a node's path keeps a service there, even if another node updates it.
func mountsPin(c harness.ImageLab) {
	c.Says(`unum service create pin --replicas 2 --grace 0s --image $app --mount /tmp:/x -- 'echo $UNUM_NODE >> /x/pin; sleep 999' 2>&1 | grep -c 'only on node n1'`, "1\n")
	c.Must("n2", "UNUM service update pin && UNUM service remove pin")
	c.Says("unum submit --wait --out /dev/null --on n2 --image $app --mount /tmp:/x '! ls /x/pin' > /dev/null && xargs < /tmp/pin", "n1 n1 n1 n1\n")
}

// mountsKeepOwners: the nodes have different accounts with the UID of root's container.
func mountsKeepOwners(c harness.ImageLab) {
	testenv.Program(c.T, "runc")
	for _, node := range []string{"n1", "n2"} {
		harness.UserLab{Cluster: c.Cluster}.AddAccount(node, "only-"+node, 4900)
		c.Must(node, "install -o 4900 -g 4900 /dev/null /unum/w/of-"+node) // waits until the cluster knows the account
	}
	c.Says(`set -e; test $(stat -c %u of-n2) != 4900; install -d -m 700 -o 4900 -g 4900 /unum/.volumes/0/own
		{ unum drain n2; unum service create own --grace 0s --image $app --container-user 4900:4900 --mount own:/own -- 'echo $UNUM_NODE >> /own/f; sleep 999'
		unum undrain n2; } > /dev/null`, "")
	c.Must("n2", "UNUM drain n1 --timeout 1s; true") // the registry may stay
	c.HostOf("n2", "own", "n1")
	c.Says("unum service exec own sh -c 'cat /own/f; stat -c %u:%g /own/f'", "n1\nn2\n4900:4900\n")

	c.Fails("unum undrain n1 > /dev/null; unum service scale own 2", 1, "a replica on another node is using the volume")
	c.Says("unum service scale own 1 >&2; unum service exec own stat -c %u:%g /own/f", "4900:4900\n")

	c.Lab("add") // for a quorum without n2
	c.AwaitHealthy(c.T, "with three nodes", "n1", "n2", "n3")
	c.Must("n1", "UNUM drain n3")
	c.Lab("kill", "n2") // a dead replica's locks must not prevent the failover
	c.HostOf("n1", "own", "n2")
	c.Says("unum service exec own stat -c %u:%g /own/f", "4900:4900\n")
}

func imagesOutliveRestore(c harness.ImageLab) {
	c.Push("app:late", v1.Config{Cmd: []string{"echo", "late"}})
	c.Says(`set -e; { unum volume snapshot root old; unum image pull $reg/app:late; touch new; unum volume restore root old; } >&2
		test ! -e new; DOCKER_CONFIG=/none unum run --image $reg/app:late`, "late\n")
}
