package test

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/job/migrate/criu"
	"github.com/unum-os/unum/test/console"
)

// consoleUser is a browser on the network of n1. With UNUM_SCREENSHOTS=DIR it saves pictures of the pages.
type consoleUser struct {
	*cluster
	browser *console.Browser
}

func newConsoleUser(c *cluster) *consoleUser {
	out, _, _ := c.unum(time.Minute, "lab", "status", "--name", c.name, "--json")
	var status struct{ Nodes []struct{ Pid int } }
	if err := json.Unmarshal([]byte(out), &status); err != nil {
		c.t.Fatalf("lab status: %v: %s", err, out)
	}
	b, err := console.Start(status.Nodes[0].Pid, c.t.TempDir())
	if err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(func() {
		b.Close()
		for _, e := range b.Errors() {
			c.t.Errorf("error in the page: %s", e)
		}
	})
	return &consoleUser{c, b}
}

func (u *consoleUser) ok(err error) {
	u.t.Helper()
	if err != nil {
		u.t.Fatal(err)
	}
}

// step runs a subtest that continues where the previous one has ended.
func (u *consoleUser) step(name string, f func(*consoleUser)) {
	u.t.Run(name, func(t *testing.T) { f(&consoleUser{&cluster{t: t, bin: u.bin, name: u.name}, u.browser}) })
	u.ok(u.browser.Eval(`document.querySelectorAll("dialog").forEach(d => d.close())`, nil))
}

// see waits until the page shows all the texts.
func (u *consoleUser) see(texts ...string) {
	u.t.Helper()
	for _, text := range texts {
		u.ok(u.browser.Await("document.body.innerText.includes(" + console.Quote(text) + ")"))
	}
}

// seeIn waits until, for each text, a visible element that matches the selector contains it.
func (u *consoleUser) seeIn(selector string, texts ...string) {
	u.t.Helper()
	for _, text := range texts {
		u.ok(u.browser.Await(fmt.Sprintf("[...document.querySelectorAll(%s)].some(e => e.checkVisibility() && e.innerText.includes(%s))", console.Quote(selector), console.Quote(text))))
	}
}

// miss waits until the page no longer shows a text.
func (u *consoleUser) miss(text string) {
	u.t.Helper()
	u.ok(u.browser.Await("!document.body.innerText.includes(" + console.Quote(text) + ")"))
}

// count waits until so many elements match a selector.
func (u *consoleUser) count(selector string, n int) {
	u.t.Helper()
	u.ok(u.browser.Await(fmt.Sprintf("document.querySelectorAll(%s).length === %d", console.Quote(selector), n)))
}

func (u *consoleUser) click(labels ...string) {
	u.t.Helper()
	for _, label := range labels {
		u.ok(u.browser.Click(label))
	}
}

// visit returns when the page of a fragment has replaced the current one.
func (u *consoleUser) visit(fragment string) {
	u.t.Helper()
	u.ok(u.browser.Eval("new Promise(done => { addEventListener('hashchange', () => done(), {once: true}); location.hash = "+console.Quote(fragment)+" })", nil))
}

// inspect checks that the page fits a phone and a desktop, and takes its screenshots.
func (u *consoleUser) inspect(name string) {
	u.t.Helper()
	u.ok(u.browser.Await(`!document.querySelector("[aria-busy]")?.checkVisibility()`))
	for _, screen := range []struct {
		name          string
		width, height int
	}{{"phone", 390, 844}, {"desktop", 1280, 800}} {
		u.ok(u.browser.Resize(screen.width, screen.height))
		u.ok(u.browser.Await(fmt.Sprintf("innerWidth === %d", screen.width)))
		var size struct{ Width, Height int }
		u.ok(u.browser.Eval("({width: document.documentElement.scrollWidth, height: document.documentElement.scrollHeight})", &size))
		if size.Width > screen.width {
			u.t.Errorf("%s is %d pixels wide on a %s", name, size.Width, screen.name)
		}
		var clipped []string // these hide their overflow from the document
		u.ok(u.browser.Eval(`[...document.querySelectorAll("aside nav, .card, .table, dialog, dialog .content")].filter(e => e.scrollWidth > e.clientWidth + 1).map(e => e.innerText)`, &clipped))
		if len(clipped) > 0 {
			u.t.Errorf("parts of %s do not fit on a %s: %q", name, screen.name, clipped)
		}
		if dir := os.Getenv("UNUM_SCREENSHOTS"); dir != "" {
			u.ok(u.browser.Resize(screen.width, min(size.Height, 2*screen.height)))
			for _, scheme := range []string{"dark", "light"} {
				u.ok(u.browser.Prefer(scheme))
				u.ok(u.browser.Screenshot(filepath.Join(dir, name+"-"+screen.name+"-"+scheme+".png")))
			}
			u.ok(u.browser.Resize(screen.width, screen.height))
		}
	}
}

// unumAs runs unum as a user, who may be unable to reach the directory of the binary.
func unumAs(uid int) string {
	return "exec 9<UNUM; " + asUser(uid) + "/proc/self/fd/9 "
}

func (u *consoleUser) line(script string) string {
	u.t.Helper()
	return strings.TrimSpace(u.must("n1", script))
}

func TestConsoleInBrowser(t *testing.T) {
	testenv.Declare(t, testenv.Quick, testenv.Console)
	t.Parallel()
	testenv.Program(t, "chromium")
	u := newConsoleUser(up(t, 3, "--resources", "cpus=4,mem=8GiB"))
	const listening = "ss -Hltn 'sport = 7404' | awk '{ print $4 }'"
	if got := u.line(listening); got != "" {
		t.Fatalf("%s listens before anyone has asked", got)
	}
	said := u.must("n1", "UNUM console 2>&1")
	link, _, _ := strings.Cut(said, "\n")
	if got := u.line(listening); got != "127.0.0.1:7404" || !strings.Contains(said, "ssh -N -L 7404:127.0.0.1:7404 n1") {
		t.Fatalf("listening on %q after: %s", got, said)
	}
	// The browser must resolve no name. The page of metrics has no security policy that would refuse the request first.
	var reached string
	u.ok(u.browser.Open("http://127.0.0.1:7401/metrics"))
	u.see("unum_")
	u.ok(u.browser.Eval(`Promise.all(["127.0.0.1", "localhost"].map(h => fetch("//" + h + ":7401/metrics", {mode: "no-cors"}).then(() => h, () => "-"))).then(String)`, &reached))
	if reached != "127.0.0.1,-" {
		t.Fatalf("the browser reaches %s", reached)
	}
	u.ok(u.browser.Open("http://127.0.0.1:7404/"))
	u.see("Log in to Unum")
	u.inspect("login")
	u.ok(u.browser.Open(link))
	u.see("3 of 3", "The cluster is healthy")
	u.ok(u.browser.Await(`location.hash === "#/" && document.cookie === ""`))
	var session string
	u.ok(u.browser.Eval(`localStorage.getItem("unum-session")`, &session))
	u.click("Jobs")
	u.see("No job is running")
	u.inspect("empty")

	u.step("jobs", consoleJobs)
	u.step("storage", consoleStorage)
	u.step("files", consoleFiles)
	u.step("overview", consoleOverview)
	u.step("services", consoleServices)
	u.step("vms", consoleVMs)
	u.step("schedules", consoleSchedules)
	u.step("events", consoleEvents)
	u.click("Log out")
	u.see("You have logged out")
	u.ok(u.browser.Open(link))
	u.see("This link does not work")
	u.step("rights", consoleRights)
	u.step("faults", consoleFaults)

	_, token, _ := strings.Cut(link, "=")
	if log, err := os.ReadFile("/var/lib/unum-lab/" + u.name + "/logs/n1.log"); !bytes.Contains(log, []byte("console session began")) {
		t.Errorf("the log does not mention the session: %v", err)
	} else if bytes.Contains(log, []byte(token)) || bytes.Contains(log, []byte(session)) {
		t.Error("the log contains a token")
	}
}

func consoleJobs(u *consoleUser) {
	// The queue fills every node but for one CPU, so that the last job must wait.
	ids := strings.Fields(u.must("n1", `cd /unum && mkdir -m 777 work && cd work &&
		UNUM run --detach --name '<b>ticker</b>' sh -c 'echo "<i>first</i>"; echo oops >&2; until [ -e /unum/work/go ]; do sleep 0.2; done; echo second; exec sleep 999' &&
		UNUM submit --name train --cpus 3 --mem 2GiB --array 1-3 --time 1h sleep 999 &&
		UNUM submit --name broken sh -c 'exit 3' &&
		`+unumAs(4321)+`submit --name render --hold sleep 999 &&
		UNUM submit --name simulate --cpus 2 --mem 1GiB --hold sleep 999`))
	if len(ids) != 5 {
		u.t.Fatalf("job IDs: %q", ids)
	}
	ticker, train, large := ids[0], ids[1], ids[4]
	u.see("<b>ticker</b>", "4 running and 2 waiting")
	u.count("tbody b", 0)
	u.inspect("jobs")

	// Only the keyboard: filter, then open the one job that is left.
	u.ok(cmp.Or(u.browser.Press("/"), u.browser.Type("simul")))
	u.count("tbody tr", 1)
	u.ok(cmp.Or(u.browser.Press("Tab"), u.browser.Press("Enter")))
	u.see("Job "+large, "Why it waits")
	u.click("Release")
	u.see("waits for 2 CPUs", "1 CPU free of 4 CPUs")
	u.count(".why .missing:not(.key)", 3)
	u.inspect("job-waiting")
	u.click("Full explanation")
	u.see("job " + large + " waits for 2 CPUs")
	u.click("Hold")
	u.see("Release")
	u.seeIn(".why .notice", "unum release "+large)
	u.click("Kill", "Cancel")
	if got := u.line("UNUM why " + large); !strings.Contains(got, "held") {
		u.t.Errorf("after Cancel: %s", got)
	}
	u.click("Kill")
	u.inspect("confirm")
	u.click("Kill")
	u.seeIn("h1 .badge", "cancelled")
	u.see("The job was told to end")

	u.visit("/jobs/" + ticker)
	u.see("was chosen")
	u.miss("The job was told to end")          // that was another job
	u.seeIn(".output .stdout", "<i>first</i>") // the page also shows the command, which has the same words
	u.seeIn(".output .stderr", "oops")
	u.must("n1", "touch /unum/work/go")
	u.seeIn(".output .stdout", "second")
	u.inspect("job-running")
	u.step("migrate", func(u *consoleUser) {
		testenv.CRIU(u.t, criu.Find)
		u.click("Migrate", "Migrate")
		u.see("The job moved from", "It has moved 1 time")
	})
	u.click("Kill", "Kill")
	u.see("End of the output")

	u.visit("/jobs/" + train)
	u.click("Active tasks")
	u.count("tbody tr", 3)
	u.click(train + "_2")
	u.see("Job "+train+"_2", "3 CPUs, 2 GiB")
	u.visit("/jobs?phase=ended")
	u.see("broken", "failed", "simulate")
	u.visit("/jobs/999999")
	u.see("There is no job 999999")
	u.click("Usage")
	u.seeIn("tbody", "root")
	u.inspect("usage")
}

func consoleStorage(u *consoleUser) {
	u.must("n1", `UNUM volume create projects && UNUM volume set projects --quota 1GiB && cd /unum/projects &&
		mkdir results "$(printf 'bad\377dir')" many && (cd many && seq -w 120 | xargs touch) && ln -s results latest &&
		echo old >report.txt && echo gone >gone.txt && echo secret >private && chmod 600 private &&
		echo '<script>throw 1</script>' >"$(printf 'bad\377dir/<img src=x onerror=alert(1)>\n+&%%41#.html')" &&
		UNUM share add projects /unum/projects --s3 --read-only --public --cors https://app.test`)
	u.click("Storage")
	u.see("No snapshots", "of 1 GiB", "public", "CORS: https://app.test")
	u.seeIn(".badge.good", "served")
	for _, name := range []string{"spare", "monday"} {
		u.click("Snapshot") // of the root volume
		u.ok(cmp.Or(u.browser.Type(name), u.browser.Press("Enter")))
		u.see("Took the snapshot " + name)
	}
	u.must("n1", "UNUM volume snapshot projects before")
	u.click("Delete spare", "Delete")
	u.see("The snapshot was deleted", "before")
	if got := u.line("ls /unum/.snapshot"); got != "monday" {
		u.t.Errorf("snapshots of the root volume: %q", got)
	}
	u.inspect("storage")
}

func consoleFiles(u *consoleUser) {
	u.must("n2", "cd /unum/projects && echo new >report.txt && rm gone.txt")
	u.click("Files", "projects")
	u.see("report.txt")
	u.inspect("files")
	u.click("Versions of report.txt")
	u.see("before")
	u.inspect("versions")
	u.click("Restore", "Restore")
	u.see("Restored the version")
	u.visit("/files/projects/.snapshot/before")
	u.ok(cmp.Or(u.browser.Press("/"), u.browser.Type("gone")))
	u.count("tbody tr", 1)
	u.click("Restore", "Restore")
	u.count("dialog", 0)
	if got := u.must("n2", "cd /unum/projects && cat report.txt gone.txt"); got != "old\ngone\n" {
		u.t.Errorf("restored: %q", got)
	}

	u.click("projects", "latest")
	u.seeIn(".crumbs", "results")

	u.visit("/files/projects/many")
	u.count("tbody tr", 100)
	u.click("Next")
	u.count("tbody tr", 20)

	const odd = `<img src=x onerror=alert(1)>\n+&%41#.html`
	u.click("projects", `bad\xFFdir`, odd)
	testenv.Await(u.t, "the download", func() bool {
		names, _ := filepath.Glob(u.browser.Downloads + "/*.html")
		if len(names) == 0 {
			return false
		}
		got, _ := os.ReadFile(names[0])
		return string(got) == "<script>throw 1</script>\n"
	})
	u.click("Delete "+odd, "Delete")
	u.see("This folder is empty")

	local := filepath.Join(u.t.TempDir(), "a b+é.txt")
	for _, contents := range []string{"one", "two"} {
		u.ok(cmp.Or(os.WriteFile(local, []byte(contents), 0o644), u.browser.ChooseFiles(local)))
		if contents == "two" {
			u.click("Replace")
		}
		u.see("uploaded")
		u.click("Close")
		if got := u.must("n3", "cat /unum/projects/bad*dir/'a b+é.txt'"); got != contents {
			u.t.Errorf("uploaded %q, want %q", got, contents)
		}
	}
	u.must("n1", "UNUM volume set projects --quota 1MiB")
	large := filepath.Join(u.t.TempDir(), "large")
	u.ok(cmp.Or(os.WriteFile(large, bytes.Repeat([]byte("x"), 32<<20), 0o644), u.browser.ChooseFiles(large)))
	u.seeIn("dialog", "quota", `bad\xffdir`)
	u.inspect("upload")
	u.click("Close")
	u.must("n1", "UNUM volume set projects --quota 1GiB && ! ls /unum/projects/bad*dir/large")
	u.click("New folder")
	u.ok(cmp.Or(u.browser.Type("sub"), u.browser.Press("Enter")))
	u.click("sub")
	u.see("This folder is empty")
}

func consoleOverview(u *consoleUser) {
	u.click("Overview")
	u.count(`.plot .line[d^="M"]`, 4*3)
	u.inspect("overview")
	u.ok(u.browser.Eval("performance.clearResourceTimings()", nil))
	u.click("24 hours")
	u.ok(u.browser.Await(`performance.getEntriesByType("resource").some(r => r.name.endsWith("span=24h") && r.responseStatus === 200)`))
	u.click("Drain", "Drain") // n1
	u.see("accepts no new jobs until unum undrain")
	u.ok(u.browser.Press("Escape"))
	u.click("Undrain")
	u.see("n1 accepts jobs again")
	u.click("Switch theme")
	u.ok(u.browser.Await(`getComputedStyle(document.documentElement).colorScheme === "dark"`))
	u.ok(u.browser.Eval(`localStorage.removeItem("unum-theme"); delete document.documentElement.dataset.theme`, nil))
}

// consoleRights logs in as an ordinary user.
func consoleRights(u *consoleUser) {
	u.must("n1", "UNUM user add ana --uid 4321")
	u.ok(u.browser.Open(u.line(unumAs(4321) + "console")))
	u.see("3 of 3")
	u.miss("Drain")
	u.click("Services", "idle")
	u.see("No replicas")
	u.miss("Scale")
	u.click("Schedules")
	u.see("No schedules")
	task := u.line(`UNUM queue --json | sed -n 's/^ *"id": \([0-9]*\),/\1/p' | head -n 1`)
	// The server refuses what the pages do not offer.
	for _, action := range []string{"jobs/" + task + "/kill", "nodes/n2/undrain", "snapshots/create?volume=root", "files/remove?path=/projects/report.txt",
		"services/idle/scale?replicas=1", "services/idle/restart", "services/idle/remove", "schedules/0/root/run", "schedules/0/root/remove"} {
		var status int
		u.ok(u.browser.Eval(`import("/api.js").then(api => api.post(`+console.Quote(action)+`)).then(() => 200, e => e.status)`, &status))
		if status != 403 {
			u.t.Errorf("%s by an ordinary user: status %d", action, status)
		}
	}
	u.visit("/files/projects")
	u.click("private")
	u.see("permission denied")
	u.must("n1", "UNUM console && UNUM user set ana --disabled") // the unused link keeps the port open for a slow browser
	u.see("Your session has ended")
	if out, code := u.sh("n1", unumAs(4321)+"console"); code == 0 || !strings.Contains(out, "disabled") {
		u.t.Errorf("unum console of a disabled user: %d %s", code, out)
	}
}

func consoleFaults(u *consoleUser) {
	u.lab("kill", "n2", "n3")
	u.ok(u.browser.Open(u.line("cd / && UNUM console")))
	u.see("The cluster has no majority", "1 of 3", "Try:")
	u.inspect("no-majority")
	u.click("Events")
	u.see("quorum lost", "may be missing")
	u.inspect("events-no-majority")
	u.lab("kill", "n1")
	u.see("The daemon on n1 does not answer")
	u.inspect("unreachable")
}
