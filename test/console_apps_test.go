package test

import (
	"cmp"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/control/view"
	"github.com/unum-os/unum/internal/job/driver/vm"
	"github.com/unum-os/unum/test/console"
)

// fill replaces the text of a form's field.
func (u *consoleUser) fill(name, text string) {
	u.t.Helper()
	selector := "[name=" + name + "]:enabled"
	u.count(selector, 1)
	u.ok(cmp.Or(u.browser.Eval("(e => { e.focus(); e.select() })(document.querySelector("+console.Quote(selector)+"))", nil), u.browser.Type(text)))
}

const (
	consoleAppDir  = shopVolumes + ".apps/notes/"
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
	c := upWithImages(t)
	u := newConsoleUser(c.cluster)
	u.ok(u.browser.Open(u.line(unumAs(4711) + "console")))
	image := u.line(c.script("$zora run --image $app > /dev/null; echo $app")) // she has no home directory for a registry login
	u.step("application", func(u *consoleUser) { consoleApp(u, "IMAGE="+image+"\n") })
	u.step("machine", consoleNewVM)
}

func consoleApp(u *consoleUser, image string) {
	u.click("Apps", "New application")
	u.fill("name", "notes")
	u.click("Continue")
	u.fill("compose", consoleCompose)
	u.click("Check")
	u.see("compose.yaml:4", "the variable IMAGE is not set", "The command has failed")

	u.must("n1", "umask 77; echo A=roots-secret > /unum/root.env")
	u.fill("variables", image+"WORD=one")
	u.fill("compose", consoleCompose+"    env_file: /unum/root.env\n")
	u.click("Save and deploy")
	u.see("permission denied", "The command has failed", "Nothing was saved")
	u.fill("compose", consoleCompose+"    env_file: .env\n")
	u.click("Check")
	u.see("notes-web: create", "The texts are valid")
	if got := u.line("ls -A " + consoleAppDir); got != "" {
		u.t.Errorf("checks have saved %q", got)
	}

	u.fill("compose", consoleCompose)
	u.click("Save and deploy")
	u.see("application notes is running", "The application is deployed")
	u.click("Apps")
	u.see("notes-web: running")
	u.inspect("apps")

	u.must("n1", `sed -i 's/$/\r/' `+consoleAppDir+"compose.yaml")
	u.click("Edit notes")
	u.ok(u.browser.Await(`document.querySelector("textarea")?.value === ` + console.Quote(consoleCompose)))
	u.fill("variables", image+"WORD=<b>two</b>")
	u.click("Save and deploy")
	u.see("The application is deployed")
	u.count("main b", 0)
	u.inspect("app-editor")
	u.fill("compose", "services: [")
	u.click("Save and deploy")
	u.see("Nothing was saved")
	if got := u.must("n1", "cat "+consoleAppDir+"compose.yaml"); got != strings.ReplaceAll(consoleCompose, "\n", "\r\n") {
		u.t.Errorf("the Compose file has become %q", got)
	}

	u.must("n2", "echo '# from a terminal' >> "+consoleAppDir+"compose.yaml")
	u.click("Save and deploy")
	u.see("has changed since you opened it")

	u.click("Apps", "notes-web", "Restart", "Restart")
	u.see("The restart has begun")
	u.awaitService("n1", "notes-web", "restarted", func(s view.ServiceJSON) bool { return s.State == "running" && s.Version == 3 })
	if got := u.line("cd " + consoleAppDir + "; cat data/starts; stat -c '%u %a' .env; tail -1 compose.yaml"); got != "one\n<b>two</b>\n<b>two</b>\n4711 600\n# from a terminal" {
		u.t.Errorf("the application's files: %q", got)
	}
	if got := u.line("UNUM app logs notes -t --tail 1"); !strings.HasPrefix(got, "web ") || !strings.HasSuffix(got, "Z <b>two</b>") {
		u.t.Errorf("its log: %q", got)
	}
}

func consoleNewVM(u *consoleUser) {
	testenv.Program(u.t, vm.Program)
	u.must("n1", "mkdir -m 1777 /unum/disks; umask 77; truncate -s 1M /unum/disks/root.img")
	u.click("VMs", "New machine")
	u.fill("name", "box")
	u.fill("mem", "64M")
	u.fill("disk", "/unum/disks/root.img")
	u.click("Create")
	u.seeIn("dialog .notice", "root.img")
	u.fill("size", "2M")
	u.click("Create")
	u.seeIn("dialog .notice", "exists")
	u.inspect("new-vm")
	u.fill("disk", "/unum/disks/<b>box.img")
	u.fill("keys", "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAI"+strings.Repeat("A", 43))
	u.click("Create")
	u.seeIn("tbody", "running", "<b>box.img")
	if got := u.line("UNUM vm stop --force box > /dev/null; stat -c '%u %a %s' /unum/disks/*box.img /unum/disks/root.img"); got != "4711 600 2097152\n0 600 1048576" {
		u.t.Errorf("the disks: %q", got)
	}
}
