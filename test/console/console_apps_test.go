package console

import (
	"cmp"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/control/view"
	"github.com/unum-os/unum/internal/job/driver/vm"
	"github.com/unum-os/unum/test/harness"
	"github.com/unum-os/unum/test/harness/chromium"
)

// fill replaces the text of a form's field.
func fill(u *harness.ConsoleUser, name, text string) {
	u.T.Helper()
	selector := "[name=" + name + "]:enabled"
	count(u, selector, 1)
	u.OK(cmp.Or(u.Browser.Eval("(e => { e.focus(); e.select() })(document.querySelector("+chromium.Quote(selector)+"))", nil), u.Browser.Type(text)))
}

const (
	consoleAppDir  = harness.ShopVolumes + ".apps/notes/"
	consoleCompose = `# </textarea><b>bold</b>
services:
  web:
    image: $IMAGE
    entrypoint: [sh, -c, 'echo "$WORD" >>/data/starts; echo "$WORD"; exec sleep 999']
    volumes: [./data:/data]
    user: "0" # as under Docker, the new directory belongs to root
    stop_grace_period: 1s
`
)

// An ordinary user deploys, edits and restarts an application, and creates a virtual machine.
func TestConsoleDeploys(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Console)
	testenv.Program(t, "chromium")
	testenv.Program(t, "runc")
	t.Parallel()
	c := harness.UpWithImages(t)
	u := harness.NewConsoleUser(c.Cluster)
	u.OK(u.Browser.Open(line(u, harness.UnumAs(4711)+"console")))
	image := line(u, c.Script("$zora run --image $app > /dev/null; echo $app")) // she has no home directory for a registry login
	step(u, "application", func(u *harness.ConsoleUser) { consoleApp(u, "IMAGE="+image+"\n") })
	step(u, "machine", consoleNewVM)
}

func consoleApp(u *harness.ConsoleUser, image string) {
	click(u, "Apps", "New application")
	fill(u, "name", "notes")
	click(u, "Continue")
	fill(u, "compose", consoleCompose)
	click(u, "Check")
	see(u, "compose.yaml:4", "the variable IMAGE is not set", "The command has failed")

	u.Must("n1", "umask 77; echo A=roots-secret > /unum/root.env")
	fill(u, "variables", image+"WORD=one")
	fill(u, "compose", consoleCompose+"    env_file: /unum/root.env\n")
	click(u, "Save and deploy")
	see(u, "permission denied", "The command has failed", "Nothing was saved")
	fill(u, "compose", consoleCompose+"    env_file: .env\n")
	click(u, "Check")
	see(u, "notes-web: create", "The texts are valid")
	if got := line(u, "ls -A "+consoleAppDir); got != "" {
		u.T.Errorf("checks have saved %q", got)
	}

	fill(u, "compose", consoleCompose)
	click(u, "Save and deploy")
	see(u, "application notes is running", "The application is deployed")
	click(u, "Apps")
	see(u, "notes-web: running")
	inspect(u, "apps")

	u.Must("n1", `sed -i 's/$/\r/' `+consoleAppDir+"compose.yaml")
	click(u, "Edit notes")
	u.OK(u.Browser.Await(`document.querySelector("textarea")?.value === ` + chromium.Quote(consoleCompose)))
	fill(u, "variables", image+"WORD=<b>two</b>")
	click(u, "Save and deploy")
	see(u, "The application is deployed")
	count(u, "main b", 0)
	inspect(u, "app-editor")
	fill(u, "compose", "services: [")
	click(u, "Save and deploy")
	see(u, "Nothing was saved")
	if got := u.Must("n1", "cat "+consoleAppDir+"compose.yaml"); got != strings.ReplaceAll(consoleCompose, "\n", "\r\n") {
		u.T.Errorf("the Compose file has become %q", got)
	}

	u.Must("n2", "echo '# from a terminal' >> "+consoleAppDir+"compose.yaml")
	click(u, "Save and deploy")
	see(u, "has changed since you opened it")

	click(u, "Apps", "notes-web", "Restart", "Restart")
	see(u, "The restart has begun")
	u.AwaitService("n1", "notes-web", "restarted", func(s view.ServiceJSON) bool { return s.State == "running" && s.Version == 3 })
	if got := line(u, "cd "+consoleAppDir+"; cat data/starts; stat -c '%u %a' .env; tail -1 compose.yaml"); got != "one\n<b>two</b>\n<b>two</b>\n4711 600\n# from a terminal" {
		u.T.Errorf("the application's files: %q", got)
	}
	if got := line(u, "UNUM app logs notes -t --tail 1"); !strings.HasPrefix(got, "web ") || !strings.HasSuffix(got, "Z <b>two</b>") {
		u.T.Errorf("its log: %q", got)
	}

	click(u, "Apps", "Edit notes")
	fill(u, "compose", consoleCompose+"    env_file: stack.env\n") // as in Portainer
	for _, value := range []string{"first", "second"} {
		fill(u, "variables", image+"WORD=three\nEXTRA="+value)
		click(u, "Save and deploy")
		harness.Until(u.T, "the container has the form's variables", harness.MigrationLimit, func() bool {
			return line(u, `UNUM service exec -i=false notes-web sh -c 'echo $EXTRA' 2> /dev/null || :`) == value
		})
		see(u, "The application is deployed")
	}
}

func consoleNewVM(u *harness.ConsoleUser) {
	testenv.Program(u.T, vm.Program)
	u.Must("n1", "mkdir -m 1777 /unum/disks; umask 77; truncate -s 1M /unum/disks/root.img")
	click(u, "VMs", "New machine")
	fill(u, "name", "box")
	fill(u, "mem", "64M")
	fill(u, "disk", "/unum/disks/root.img")
	click(u, "Create")
	seeIn(u, "dialog .notice", "root.img")
	fill(u, "size", "2M")
	click(u, "Create")
	seeIn(u, "dialog .notice", "exists")
	inspect(u, "new-vm")
	fill(u, "disk", "/unum/disks/<b>box.img")
	fill(u, "keys", "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAI"+strings.Repeat("A", 43))
	click(u, "Create")
	seeIn(u, "tbody", "running", "<b>box.img")
	if got := line(u, "UNUM vm stop --force box > /dev/null; stat -c '%u %a %s' /unum/disks/*box.img /unum/disks/root.img"); got != "4711 600 2097152\n0 600 1048576" {
		u.T.Errorf("the disks: %q", got)
	}
}
