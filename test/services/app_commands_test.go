package services

import (
	_ "embed"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/control/view"
	"github.com/unum-os/unum/test/harness"
)

//go:embed testdata/compose/blog.yaml
var composeBlog string

const (
	blogData = harness.ShopVolumes + "blog_data/"
	// takeBlogLog prints the starts since its last use.
	takeBlogLog = "; cat " + blogData + "log; : > " + blogData + "log"
	runInBlog   = "$zora app run blog "
	// awaitNoOneOff waits until no one-off container is listed.
	awaitNoOneOff = "while unum service list | grep -q -- -run-; do sleep 0.1; done"
)

func TestAppCommands(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Services)
	testenv.Program(t, "runc")
	t.Parallel()
	c := harness.UpWithImages(t)
	c.Says("printf 'IMAGE=%s\\nPASSWORD=one\\n' $app > .env; cat > compose.yaml <<'END'\n"+composeBlog+"END", "")
	c.Says("$zora apply | tail -1"+takeBlogLog, "application blog is running\ndb\nweb\n")
	c.Fails(runInBlog+"tool", 125, "--profile")
	c.Says("$zora apply --profile tools >&2; rm compose.yaml .env", "")
	c.RunParts([]harness.ImagePart{{Name: "start", Run: appStart}, {Name: "run", Run: appRun},
		{Name: "crash loop", Run: appCrashLoop}, {Name: "data", Run: appReplaceData}, {Name: "run ends", Run: appRunEnds}})
}

func appStart(c harness.ImageLab) {
	c.Says("$zora app start blog >&2"+takeBlogLog, "")
	c.Says("$zora app restart blog web >&2"+takeBlogLog, "web\n")
	c.Says("$zora app restart blog >&2"+takeBlogLog, "db\nweb\n")
	c.Says("$zora app stop blog >&2; $zora app start blog web >&2; $zora app list blog | grep -c ^blog-.*stopped"+takeBlogLog, "2\ndb\nweb\n")
	c.Says("$zora app start blog | grep -o '[0-9] of [0-9]' | sort | xargs", "0 of 0 1 of 1 1 of 1 2 of 2\n")
	c.Fails("$zora app start blog wbe", 125, `no service "wbe"`)
	c.Fails(harness.AsUser(4712)+"unum app restart blog --user 4711", 125, "another user")
}

func appRun(c harness.ImageLab) {
	c.Says("X=passed "+runInBlog+`--rm -e X -e A=z -w /new web 'echo $MODE $X $A $B $PWD $$ $(id -u) $(cat /run/secrets/password) $(busybox wget -qO- http://db:5432)' </dev/null`,
		"production passed z b /new 1 0 one rows\n")
	c.Says("echo in | "+runInBlog+"web 'cat > /data/in; echo err >&2; exit 7' 2> err; echo $?; grep -c ^err$ err; cat "+blogData+"in; unum service list | grep -c -- -run- || :", "7\n1\nin\n0\n")
	c.Says(runInBlog+"tool </dev/null; "+runInBlog+"-u 5:6 --entrypoint 'id -g' tool </dev/null", "4833 web /srv /srv a b\n6\n")
	c.Says(`printf 'busybox stty size; exit 3\n' | script -qec "stty rows 31 cols 91; `+runInBlog+`--entrypoint sh tool" /dev/null > typed; echo $?; grep -c '31 91' typed`, "3\n1\n")
	c.Fails(runInBlog+"--entrypoint missing tool </dev/null", 126, "missing")
	c.Fails(runInBlog+"db </dev/null", 125, "already runs this command")
	c.Fails(harness.AsUser(4712)+"unum app run blog web : </dev/null", 125, "another user")
	c.Says("unum events | grep -c -- -run- || :", "0\n")
	c.Says("$zora app stop blog >&2; "+runInBlog+"--no-deps web 'echo alone >> /data/log' </dev/null; "+runInBlog+"web 'echo once >> /data/log' </dev/null"+takeBlogLog,
		"alone\ndb\nonce\n")
	c.Says("$zora app start blog web >&2"+takeBlogLog, "web\n")
}

// appRunEnds: a one-off container gets no traffic, stops a roll, ends with its caller, and is never repeated.
func appRunEnds(c harness.ImageLab) {
	const (
		serve = `'echo once >> /data/log; mkdir /www; echo one-off > /www/index.html; busybox httpd -p 8000 -h /www; echo ready; exec sleep 999'`
		begin = "rm -f out; setsid " + runInBlog + "web " + serve + " > out 2>&1 </dev/null & echo $! > pid; until grep -qs ready out; do kill -0 $! || exit; sleep 0.05; done; "
	)
	c.Says(begin+`one=$(unum service list | grep -o '^blog-web-run-[a-z0-9]*')
		node() { unum service list $1 --json | grep -o '"node": "[^"]*"' | head -1; }; [ "$(node $one)" = "$(node blog-web)" ] || echo apart
		$zora service scale $one 2 2>&1 | grep -c 'can only be removed'
		for i in 1 2 3 4 5 6; do curl -s --noproxy '*' 127.0.0.1:8080; $zora service exec blog-db busybox wget -qO- http://web:8000 </dev/null; done | uniq
		unum upgrade roll --force . 2>&1 | grep -c "a restart would end a command .* $one"
		kill -KILL $(cat pid); `+awaitNoOneOff+takeBlogLog, "1\nlive\n1\nonce\n")

	// The daemon that serves the caller cannot remove the service, so the controller does.
	c.Says(begin, "")
	c.Must("n2", "grep once "+blogData+"log") // n1 commits the line for this reader
	c.Lab("kill", "n1")
	c.Lab("start", "n1")
	c.AwaitService("n1", "blog-web", "running", func(s view.ServiceJSON) bool { return s.State == "running" })
	c.AwaitSuccess("n1", "list=$(UNUM service list) && ! echo $list | grep -q -- -run-")
	c.Says("grep -c once "+blogData+"log; $zora app remove blog >&2", "1\n")
}

func appCrashLoop(c harness.ImageLab) {
	c.Says(`echo 'services: {web: {image: "`+"'$app'"+`", user: "0", restart: always, volumes: ["count:/n"], command: ["echo >> /n/n; echo run $$(busybox wc -l < /n/n); exit 1"]}}
volumes: {count: }' > loop.yaml; $zora apply -d --name loop loop.yaml >&2`, "")
	c.AwaitService("n1", "loop-web", "failing", func(s view.ServiceJSON) bool { return s.Restarts >= 7 })
	c.Says("$zora app logs loop 2>&1 | grep -o 'run [1-7]$\\|the next 1 is not shown'; $zora app remove loop >&2", "run 1\nthe next 1 is not shown\nrun 3\nrun 4\nrun 5\nrun 6\nrun 7\n")
}

// appReplaceData restores a directory that belongs to another user of the container, as that of a database does.
func appReplaceData(c harness.ImageLab) {
	c.Dir = c.Home + "/wiki"
	c.Must("n1", "mkdir -m 777 "+c.Dir)
	const read = "$zora service exec wiki-db cat /data/table </dev/null"
	c.Says(`mkdir data; echo monday > data/table; cp -r data backup
		echo 'services: {db: {image: "'$app'", user: "0", stop_signal: SIGKILL, volumes: ["./data:/data"], command: [sleep 999]}}' > compose.yaml
		$zora apply >&2; $zora service exec wiki-db sh -c 'echo damaged > /data/table; busybox chown -R 70 /data; chmod 700 /data' </dev/null`, "")
	c.Fails("$zora apply --replace-data ./data", 125, "unum app stop wiki")
	c.Says("$zora app remove wiki >&2; $zora apply 2>&1 | grep -c -- '--replace-data ./data'; "+read+"; $zora app remove wiki >&2", "1\ndamaged\n")
	c.Fails("rm -r data; cp -r backup data; $zora apply", 125, "wiki/data was restored")
	c.Says("$zora apply --replace-data ./data >&2; "+read+"; cat "+harness.ShopVolumes+"wiki_.files/data.replaced-*/table", "monday\ndamaged\n")
}
