package test

import (
	_ "embed"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/control/view"
)

//go:embed testdata/compose/shop.yaml
var composeShop string

const (
	shopVolumes = "/unum/.volumes/4711/"
	shopLog     = shopVolumes + "shop_data/log"
	// takeShopLog prints the starts since its last use.
	takeShopLog = "cat " + shopLog + "; : > " + shopLog
)

func TestCompose(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Services)
	testenv.Program(t, "runc")
	t.Parallel()
	c := upWithImages(t)
	c.lab("add")
	c.says("echo IMAGE=$app > .env; cat > compose.yaml <<'END'\n"+composeShop+"END", "")
	c.runParts([]imagesPart{{"create", composeCreate}, {"failed update", composeFailedUpdate}, {"rename", composeRename},
		{"failed image", composeFailedImage}, {"node lost", composeNodeLost}, {"remove", composeRemove}})
}

func composeCreate(c images) {
	c.fails("$zora apply", 125, "compose.yaml:35: secrets.password.environment: the variable PASSWORD is not set")
	c.fails("echo PASSWORD=one >> .env; $zora apply", 125, "the external volume archive does not exist")
	c.says(asZora+"mkdir "+shopVolumes+"archive; unum service create other --replicas 0 -p 9001:9001/udp -- true > /dev/null", "")
	c.fails("PUBLIC=9001 $zora apply", 125, "compose.yaml:26: services.worker: ")
	c.fails("PUBLIC=9001 $zora apply", 125, "other")
	c.says("$zora apply --dry-run | grep -c ': create'; { unum service list; unum secret list; $zora image list; } | grep -c 'shop\\|app:1' || :", "4\n0\n")
	c.says("$zora apply compose.yaml | tail -1; "+takeShopLog, "application shop is running\ndb\nmigrate\nweb 1 one!\n")
	c.says("$zora app logs shop migrate | grep -o 'schema.*'; $zora app list shop | grep -c 'shop-migrate *completed'", "schema 1\n1\n")
	c.says("$zora apply | grep -c 'no change'; "+takeShopLog, "3\nmigrate\n")
	c.fails(asUser(4712)+"unum app stop shop --user 4711", 125, "another user")
	c.fails("$zora apply --name other --dry-run", 125, "shop-worker")
}

func composeFailedUpdate(c images) {
	c.fails("V=2 CODE=3 WORK='sleep 8888' $zora apply", 1, "do not run as the files say: shop-migrate, shop-web\n")
	c.says(takeShopLog+"; unum service list | grep -c 'running.*8888'; $zora app list shop | grep -c 'shop-web is rolled back'", "migrate\n1\n1\n")
	c.fails("echo PASSWORD=two >> .env; WORK='exit 4' $zora apply", 1, "do not run as the files say: shop-worker\n")
	c.says(takeShopLog+"; unum service list | grep -c 'running.*8888'", "migrate\nweb 1 two!\n1\n")
}

// composeFailedImage: even without mounts, the new image may have migrated a database.
func composeFailedImage(c images) {
	c.push("blog:1", v1.Config{StopSignal: "KILL", Cmd: []string{"sleep", "999"}})
	c.push("blog:2", v1.Config{Cmd: []string{"sh", "-c", "exit 1"}})
	c.says(`echo 'services: {web: {image: "${BLOG}", restart: "no"}}' > blog.yaml; BLOG=$reg/blog:1 $zora apply --name blog blog.yaml >&2`, "")
	c.fails("BLOG=$reg/blog:2 $zora apply --name blog blog.yaml", 1, "the previous image does not return")
	c.says("$zora service rollback blog-web >&2 && $zora app remove blog >&2", "")
}

func composeRename(c images) {
	c.fails("sed -i s/worker:/helper:/ compose.yaml; PUBLIC=9002 $zora apply", 125, "would write the same files as shop-worker")
	c.says("$zora apply --remove-orphans > /dev/null; unum service list | grep -o 'shop-helper\\|shop-worker'; "+takeShopLog, "shop-helper\nmigrate\n")
}

// composeNodeLost: the cluster finishes the start in order, without the node on which apply ran.
func composeNodeLost(c images) {
	const hold = shopVolumes + "shop_data/hold-db"
	c.says("$zora app stop shop > /dev/null; $zora app list | grep -c stopped; touch "+hold, "1\n")
	c.must("n3", c.script("PATH="+c.home+"/bin:$PATH; V=3 setsid $zora apply > /dev/null 2>&1 < /dev/null &"))
	c.awaitService("n1", "shop-web", "waiting", func(s view.ServiceJSON) bool { return s.Waiting != "" })
	c.lab("kill", "n3")
	c.says("rm "+hold, "")
	c.awaitService("n1", "shop-web", "running", func(s view.ServiceJSON) bool { return s.State == "running" })
	c.says("cat "+shopLog, "db\nmigrate\nweb 3 two!\n")
}

func composeRemove(c images) {
	c.fails("unum app remove shop", 125, "try: --user")
	c.fails("unum app remove shop --user 4711 --volumes", 125, "only the owner")
	c.says("$zora app remove shop; { unum service list; unum secret list; } | grep -c shop; head -1 "+shopLog,
		"application shop is removed\nvolume archive is kept\nvolume shop_data is kept\n0\ndb\n")
	c.says("$zora apply -d > /dev/null; $zora app remove shop --volumes > /dev/null; ls "+shopVolumes, "archive\n")
}

func TestAnAccountKeepsItsNameWhileItHasSecrets(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Services)
	t.Parallel()
	c := up(t, 1)
	c.installCommands("n1")
	c.must("n1", "mkdir /unum/q")
	daemon := asUser(1)
	c.q("n1", "echo pw | "+daemon+"unum secret set pw")
	c.qFails("n1", "unum user add ana --uid 1", 125, "whose secrets would stop working")
	c.q("n1", "unum user add $(id -un 1) --uid 1 && "+daemon+"unum service create app --secret pw -- sleep 999")
}
