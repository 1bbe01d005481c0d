package services

import (
	_ "embed"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/control/view"
	"github.com/unum-os/unum/test/harness"
)

//go:embed testdata/compose/shop.yaml
var composeShop string

func TestCompose(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Services)
	testenv.Program(t, "runc")
	t.Parallel()
	c := harness.UpWithImages(t)
	c.Lab("add")
	c.Says("echo IMAGE=$app > .env; cat > compose.yaml <<'END'\n"+composeShop+"END", "")
	c.RunParts([]harness.ImagePart{{Name: "create", Run: composeCreate}, {Name: "failed update", Run: composeFailedUpdate}, {Name: "rename", Run: composeRename},
		{Name: "failed image", Run: composeFailedImage}, {Name: "node lost", Run: composeNodeLost}, {Name: "remove", Run: composeRemove}})
}

func composeCreate(c harness.ImageLab) {
	c.Fails("$zora apply", 125, "compose.yaml:35: secrets.password.environment: the variable PASSWORD is not set")
	c.Fails("echo PASSWORD=one >> .env; $zora apply", 125, "the external volume archive does not exist")
	c.Says(harness.AsZora+"mkdir "+harness.ShopVolumes+"archive; unum service create other --replicas 0 -p 9001:9001/udp -- true > /dev/null", "")
	c.Fails("PUBLIC=9001 $zora apply", 125, "compose.yaml:26: services.worker: ")
	c.Fails("PUBLIC=9001 $zora apply", 125, "other")
	c.Says("$zora apply --dry-run | grep -c ': create'; { unum service list; unum secret list; $zora image list; } | grep -c 'shop\\|app:1' || :", "4\n0\n")
	c.Says("$zora apply compose.yaml | tail -1; "+harness.TakeShopLog, "application shop is running\ndb\nmigrate\nweb 1 one!\n")
	c.Says("$zora app logs shop migrate | grep -o 'schema.*'; $zora app list shop | grep -c 'shop-migrate *completed'", "schema 1\n1\n")
	c.Says("$zora apply | grep -c 'no change'; "+harness.TakeShopLog, "3\nmigrate\n")
	c.Fails(harness.AsUser(4712)+"unum app stop shop --user 4711", 125, "another user")
	c.Fails("$zora apply --name other --dry-run", 125, "shop-worker")
}

func composeFailedUpdate(c harness.ImageLab) {
	c.Fails("V=2 CODE=3 WORK='sleep 8888' $zora apply", 1, "do not run as the files say: shop-migrate, shop-web\n")
	c.Says(harness.TakeShopLog+"; unum service list | grep -c 'running.*8888'; $zora app list shop | grep -c 'shop-web is rolled back'", "migrate\n1\n1\n")
	c.Fails("echo PASSWORD=two >> .env; WORK='exit 4' $zora apply", 1, "do not run as the files say: shop-worker\n")
	c.Says(harness.TakeShopLog+"; unum service list | grep -c 'running.*8888'", "migrate\nweb 1 two!\n1\n")
}

// composeFailedImage: even without mounts, the new image may have migrated a database.
func composeFailedImage(c harness.ImageLab) {
	c.Push("blog:1", v1.Config{StopSignal: "KILL", Cmd: []string{"sleep", "999"}})
	c.Push("blog:2", v1.Config{Cmd: []string{"sh", "-c", "exit 1"}})
	c.Says(`echo 'services: {web: {image: "${BLOG}", restart: "no"}}' > blog.yaml; BLOG=$reg/blog:1 $zora apply --name blog blog.yaml >&2`, "")
	c.Fails("BLOG=$reg/blog:2 $zora apply --name blog blog.yaml", 1, "the previous image does not return")
	c.Says("$zora service rollback blog-web >&2 && $zora app remove blog >&2", "")
}

func composeRename(c harness.ImageLab) {
	c.Fails("sed -i s/worker:/helper:/ compose.yaml; PUBLIC=9002 $zora apply", 125, "would write the same files as shop-worker")
	c.Says("$zora apply --remove-orphans > /dev/null; unum service list | grep -o 'shop-helper\\|shop-worker'; "+harness.TakeShopLog, "shop-helper\nmigrate\n")
}

// composeNodeLost: the cluster finishes the start in order, without the node on which apply ran.
func composeNodeLost(c harness.ImageLab) {
	const hold = harness.ShopVolumes + "shop_data/hold-db"
	c.Says("$zora app stop shop > /dev/null; $zora app list | grep -c stopped; touch "+hold, "1\n")
	c.Must("n3", c.Script("PATH="+c.Home+"/bin:$PATH; V=3 setsid $zora apply > /dev/null 2>&1 < /dev/null &"))
	c.AwaitService("n1", "shop-web", "waiting", func(s view.ServiceJSON) bool { return s.Waiting != "" })
	c.Lab("kill", "n3")
	c.Says("rm "+hold, "")
	c.AwaitService("n1", "shop-web", "running", func(s view.ServiceJSON) bool { return s.State == "running" })
	c.Says("cat "+harness.ShopLog, "db\nmigrate\nweb 3 two!\n")
}

func composeRemove(c harness.ImageLab) {
	c.Fails("unum app remove shop", 125, "try: --user")
	c.Fails("unum app remove shop --user 4711 --volumes", 125, "only the owner")
	c.Says("$zora app remove shop; { unum service list; unum secret list; } | grep -c shop; head -1 "+harness.ShopLog,
		"application shop is removed\nvolume archive is kept\nvolume shop_data is kept\n0\ndb\n")
	c.Says("$zora apply -d > /dev/null; $zora app remove shop --volumes > /dev/null; ls "+harness.ShopVolumes, "archive\n")
}

func TestAnAccountKeepsItsNameWhileItHasSecrets(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Services)
	t.Parallel()
	c := harness.Up(t, 1)
	c.InstallCommands("n1")
	c.Must("n1", "mkdir /unum/q")
	daemon := harness.AsUser(1)
	c.Q("n1", "echo pw | "+daemon+"unum secret set pw")
	c.QFails("n1", "unum user add ana --uid 1", 125, "whose secrets would stop working")
	c.Q("n1", "unum user add $(id -un 1) --uid 1 && "+daemon+"unum service create app --secret pw -- sleep 999")
}

func TestADataContainerLendsItsVolumes(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Services)
	testenv.Program(t, "runc")
	t.Parallel()
	c := harness.UpWithImages(t)
	c.Push("db:1", v1.Config{StopSignal: "KILL", Cmd: []string{"sleep", "999"}, Volumes: map[string]struct{}{"/var/lib/db": {}}})
	const volume = harness.ShopVolumes + "shop-data._var_lib_db"
	c.Says(`echo "{name: shop, services: {data: {image: '$reg/db:1', command: [sh, -c, 'exit 0']}, db: {image: '$reg/db:1', volumes_from: [data]},
		backup: {image: '$reg/db:1', volumes_from: ['db:ro']}}}" | tr -d '\t' > compose.yaml; $zora apply | tail -1`, "application shop is running\n")
	c.Says("$zora service exec shop-db sh -c 'echo row > /var/lib/db/table'; cat "+volume+"/table; ls "+harness.ShopVolumes, "row\nshop-data._var_lib_db\n")
	c.Says("$zora service exec shop-backup sh -c 'cat /var/lib/db/table; echo > /var/lib/db/table || echo refused'", "row\nrefused\n")
	c.Says("$zora apply --dry-run | grep -c 'shop-\\(db\\|backup\\): no change'", "2\n")
	c.Says("$zora app remove shop --volumes >&2; ls "+harness.ShopVolumes, "")
}
