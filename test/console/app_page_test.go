package console

import (
	"cmp"
	"fmt"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/control/view"
	"github.com/unum-os/unum/test/harness"
	"github.com/unum-os/unum/test/harness/chromium"
)

// wikiCompose has markup and control characters wherever a user's text reaches the page.
const wikiCompose = `services:
  db:
    image: $IMAGE
    entrypoint: [sh, -c, 'echo db is up; for p in "10%%\\r20%%" "\\r50%%\\r\\033" "[K100%%\\033(" "B\\033[m done\\r" "\\r\\n"; do busybox printf "$$p"; sleep 0.3; done; exec sleep 999']
    volumes: ["./data:/srv/<b>data"]
    stop_grace_period: 1s
  web:
    image: $IMAGE
    entrypoint: [sh, -c, 'echo "$$WORD"; busybox printf "\\033[31mred\\033[0m \\033]0;x\\007 \\342\\200\\256 \\377\\n" >&2; exec sleep 999']
    environment: [WORD=$WORD]
    labels: {"<b>key": "<img src=x>\a"}
    volumes: ["pages:/var/cache"]
    ports: ["8080:80"]
    healthcheck: {test: [CMD, echo], interval: 1s}
    depends_on: [db]
    stop_grace_period: 1s
volumes:
  pages:
`

// An ordinary user does in the console alone what she would do in Portainer: she deploys an application, reads its
// logs, opens a shell in it, stops it, and at last removes it. Commands only observe, or act as other users.
func TestConsoleManagesApplication(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Console)
	testenv.Program(t, "chromium")
	testenv.Program(t, "runc")
	t.Parallel()
	c := harness.UpWithImages(t)
	u := harness.NewConsoleUser(c.Cluster)
	image := line(u, c.Script("$zora run --image $app > /dev/null; echo $app")) // she has no home directory for a registry login
	logIn(u, 4711)
	click(u, "Apps", "New application")
	fill(u, "name", "wiki")
	click(u, "Continue")
	fill(u, "compose", wikiCompose)
	fill(u, "variables", "IMAGE="+image+"\nWORD=<b>grüße</b>")
	click(u, "Save and deploy", "Open the application")
	seeIn(u, "h1 .badge", "running")
	see(u, image, "8080 → 80", "wiki_pages", "/srv/<b>data")

	step(u, "logs", appLogs)
	step(u, "labels", appLabels)
	step(u, "terminal", appTerminal)
	step(u, "rights", appRights)
	step(u, "actions", appActions)
}

func logIn(u *harness.ConsoleUser, uid int) {
	u.T.Helper()
	u.OK(u.Browser.Open("about:blank"))
	u.OK(u.Browser.Open(line(u, harness.UnumAs(uid)+"console 2>/dev/null")))
	see(u, "Overview")
}

// logOutElsewhere ends the session as another tab would, and waits until this page has noticed.
func logOutElsewhere(u *harness.ConsoleUser) {
	u.T.Helper()
	u.OK(u.Browser.Eval(`import("/api.js").then(api => api.post("logout"))`, nil))
	see(u, "Your session has ended", "disconnected")
}

// follow opens in this tab a link that would open another.
func follow(u *harness.ConsoleUser, label string) {
	u.T.Helper()
	link := "document.querySelector(" + chromium.Quote(fmt.Sprintf("a[aria-label=%q]", label)) + ")"
	var url string
	u.OK(u.Browser.Await(link))
	u.OK(u.Browser.Eval(link+".href", &url))
	u.OK(u.Browser.Open(url))
}

// toggle ticks or clears a checkbox.
func toggle(u *harness.ConsoleUser, name string) {
	u.T.Helper()
	selector := "[name=" + name + "]:enabled"
	count(u, selector, 1)
	u.OK(u.Browser.Eval("document.querySelector("+chromium.Quote(selector)+").click()", nil))
}

// enter types a line into whatever has the focus.
func enter(u *harness.ConsoleUser, text string) {
	u.T.Helper()
	u.OK(cmp.Or(u.Browser.Type(text), u.Browser.Press("Enter")))
}

// seeInTerminal waits until the terminal shows a text. xterm.js may draw a space as a no-break space.
func seeInTerminal(u *harness.ConsoleUser, text string) {
	u.T.Helper()
	u.OK(u.Browser.Await(`document.querySelector(".xterm-rows")?.innerText.replaceAll("\u00a0", " ").includes(` + chromium.Quote(text) + ")"))
}

const consoleURL = "http://127.0.0.1:7404/"

func appLogs(u *harness.ConsoleUser) {
	seeIn(u, ".output .stdout", "db | db is up", "web | <b>grüße</b>")
	seeIn(u, ".output .stderr", `web | red \u001b]0;x\u0007 \u202e `+"\ufffd")
	count(u, "main b:not(.remedy b), main img", 0)
	inspect(u, "app")
	u.OK(u.Browser.Eval(`(e => { e.value = "wiki-db"; e.dispatchEvent(new Event("change")) })(document.querySelector("select"))`, nil))
	miss(u, "grüße")
	u.OK(u.Browser.Await(`document.querySelector(".output").textContent.endsWith("db | db is up\ndb | 100% done\n")`))
}

func appLabels(u *harness.ConsoleUser) {
	click(u, "web")
	see(u, "<b>key", `<img src=x>\u0007`)
	count(u, "main b:not(.remedy b), main img", 0)
	inspect(u, "service-labels")
	visit(u, "/apps/wiki")
}

// awaitSleepers waits until the container of wiki-web has so many processes that a terminal has started.
func awaitSleepers(u *harness.ConsoleUser, n int) {
	u.T.Helper()
	harness.Until(u.T, fmt.Sprint(n, " commands of a terminal run"), harness.MigrationLimit, func() bool {
		return strings.Count(line(u, "UNUM service exec wiki-web busybox ps -o args"), "sleep 4242") == n
	})
}

func appTerminal(u *harness.ConsoleUser) {
	follow(u, "Terminal of wiki-web")
	seeInTerminal(u, "$")
	enter(u, `echo "$WORD" ✓$((6*7)) $(id -un) | busybox tee /var/cache/home`)
	seeInTerminal(u, "<b>grüße</b> ✓42 web")
	count(u, "main b", 0)
	enter(u, `busybox printf '\033[38;2;255;128;0m%s\033[0m\n' true-color`)
	u.OK(u.Browser.Await(`[...document.querySelectorAll(".xterm-rows span")].some(e => getComputedStyle(e).color === "rgb(255, 128, 0)")`))
	inspect(u, "terminal")

	for _, height := range []int{500, 800} {
		var rows int
		const shown = `document.querySelector(".xterm-rows").children.length`
		u.OK(u.Browser.Resize(1280, height))
		u.OK(u.Browser.Await(fmt.Sprintf("innerHeight === %d && %s > 30 === %t", height, shown, height == 800)))
		u.OK(u.Browser.Eval(shown, &rows))
		enter(u, "echo size=$(busybox stty size)")
		seeInTerminal(u, fmt.Sprintf("size=%d ", rows))
	}
	enter(u, "busybox seq 100000; echo end=$?") // more than the server sends ahead
	seeInTerminal(u, "end=0")

	enter(u, "kept=42")
	fill(u, "command", "sh")
	u.OK(u.Browser.Press("Enter"))
	see(u, "This ends the shell")
	click(u, "Cancel")
	u.OK(u.Browser.Eval(`document.querySelector(".xterm textarea").focus()`, nil))
	enter(u, "echo first=$kept.")
	seeInTerminal(u, "first=42.")
	click(u, "Reconnect", "Reconnect")
	u.OK(u.Browser.Await(`!document.querySelector(".xterm-rows").innerText.includes("first")`))
	enter(u, "echo second=$kept.")
	seeInTerminal(u, "second=.")
	enter(u, "exit 3")
	see(u, "The command has ended with exit code 3")

	fill(u, "command", "id -u")
	fill(u, "user", "4834")
	click(u, "Reconnect")
	seeInTerminal(u, "4834")
	see(u, "disconnected")
	fill(u, "command", "no-such-shell")
	click(u, "Reconnect")
	seeInTerminal(u, "no-such-shell")
	see(u, "exit code 12")

	for _, end := range []func(){
		func() { u.OK(u.Browser.Open("about:blank")) },
		func() { logOutElsewhere(u) },
	} {
		u.OK(u.Browser.Open("about:blank"))
		u.OK(u.Browser.Open(consoleURL + "terminal.html?name=wiki-web"))
		seeInTerminal(u, "$")
		enter(u, "sleep 4242")
		awaitSleepers(u, 1)
		end()
		awaitSleepers(u, 0)
	}
	if n := u.Browser.Prompts(); n != 1 {
		u.T.Errorf("the browser has asked %d times before leaving, but only one terminal was connected then", n)
	}
}

// appRights has another user try what the pages do not offer her.
func appRights(u *harness.ConsoleUser) {
	logIn(u, 4321)
	click(u, "Apps", "wiki")
	seeIn(u, "h1 .badge", "running")
	count(u, "main button, main a.button, .output", 0)
	for _, action := range []string{"stop", "start", "restart", "remove"} {
		var status int
		u.OK(u.Browser.Eval(`import("/api.js").then(api => api.post("apps/wiki/`+action+`?owner=4711")).then(() => 200, e => e.status)`, &status))
		if status != 403 {
			u.T.Errorf("%s by another user: status %d", action, status)
		}
	}
	var logs string
	u.OK(u.Browser.Eval(`import("/api.js").then(api => new Promise(done => api.stream("GET", "logs?service=wiki-web", undefined, () => done("output")).catch(e => done(e.message))))`, &logs))
	if !strings.Contains(logs, "another user") {
		u.T.Errorf("the logs for another user: %s", logs)
	}
	u.OK(u.Browser.Open(consoleURL + "terminal.html?name=wiki-web"))
	seeIn(u, ".notice.error", "another user")
	u.OK(u.Browser.Open(consoleURL + "terminal.html?name=%3Cb%3Ex%07"))
	see(u, `<b>x\u0007`, "disconnected")
	count(u, "main b:not(.remedy b)", 0)
}

func appActions(u *harness.ConsoleUser) {
	logIn(u, 4711)
	click(u, "Apps", "wiki", "Stop", "Stop")
	see(u, "The application has stopped")
	seeIn(u, "h1 .badge", "stopped")
	for _, name := range []string{"wiki-db", "wiki-web"} {
		u.AwaitService("n1", name, "stopped", func(s view.ServiceJSON) bool { return s.State == "stopped" })
	}
	miss(u, "Terminal")
	inspect(u, "app-stopped")

	var job uint64
	replaced := func(s view.ServiceJSON) bool {
		ok := s.State == "running" && len(s.Replicas) == 1 && s.Replicas[0].Job != job
		if ok {
			job = s.Replicas[0].Job
		}
		return ok
	}
	click(u, "Start")
	u.AwaitService("n1", "wiki-web", "started", replaced)
	click(u, "Restart", "Restart")
	u.AwaitService("n1", "wiki-web", "restarted", replaced)
	u.OK(u.Browser.Await(`document.querySelector(".output").innerText.split("grüße").length > 2`)) // the log follows new replicas
	click(u, "wiki_pages")
	seeIn(u, ".entry", "home")

	const page = harness.ShopVolumes + "wiki_pages/home"
	visit(u, "/apps/wiki")
	click(u, "Remove", "Remove")
	see(u, "No applications")
	if got := line(u, "cat "+page); got != "<b>grüße</b> ✓42 web" {
		u.T.Errorf("after the removal, the volume has %q", got)
	}

	visit(u, "/apps/wiki/edit")
	toggle(u, "pull")
	click(u, "Save and deploy")
	see(u, "unum image login", "The command has failed") // only a pull needs the registry
	toggle(u, "pull")
	click(u, "Save and deploy", "Open the application", "Remove")
	var refusal string
	u.OK(u.Browser.Eval(`import("/api.js").then(api => api.post("apps/wiki/remove?volume=other")).catch(e => e.message)`, &refusal))
	if !strings.Contains(refusal, "nothing was removed") {
		u.T.Errorf("a removal with other volumes: %q", refusal)
	}
	toggle(u, "volumes")
	click(u, "Remove")
	see(u, "All files in wiki_pages will be deleted", "Type wiki to delete its volumes")
	inspect(u, "app-remove")
	u.Must("n1", "test -f "+page)
	fill(u, "confirmation", "wiki")
	click(u, "Remove")
	see(u, "No applications")
	u.Must("n1", "! test -e "+page)
}
