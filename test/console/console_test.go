package console

import (
	"bytes"
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/job/migrate/criu"
	"github.com/unum-os/unum/test/harness"
	"github.com/unum-os/unum/test/harness/chromium"
)

// step runs a subtest that continues where the previous one has ended.
func step(u *harness.ConsoleUser, name string, f func(*harness.ConsoleUser)) {
	u.T.Run(name, func(t *testing.T) {
		f(&harness.ConsoleUser{Cluster: &harness.Cluster{T: t, Bin: u.Bin, Name: u.Name}, Browser: u.Browser})
	})
	u.OK(u.Browser.Eval(`document.querySelectorAll("dialog").forEach(d => d.close())`, nil))
}

// see waits until the page shows all the texts.
func see(u *harness.ConsoleUser, texts ...string) {
	u.T.Helper()
	for _, text := range texts {
		u.OK(u.Browser.Await("document.body.innerText.includes(" + chromium.Quote(text) + ")"))
	}
}

// seeIn waits until, for each text, a visible element that matches the selector contains it.
func seeIn(u *harness.ConsoleUser, selector string, texts ...string) {
	u.T.Helper()
	for _, text := range texts {
		u.OK(u.Browser.Await(fmt.Sprintf("[...document.querySelectorAll(%s)].some(e => e.checkVisibility() && e.innerText.includes(%s))", chromium.Quote(selector), chromium.Quote(text))))
	}
}

// miss waits until the page no longer shows a text.
func miss(u *harness.ConsoleUser, text string) {
	u.T.Helper()
	u.OK(u.Browser.Await("!document.body.innerText.includes(" + chromium.Quote(text) + ")"))
}

// count waits until so many elements match a selector.
func count(u *harness.ConsoleUser, selector string, n int) {
	u.T.Helper()
	u.OK(u.Browser.Await(fmt.Sprintf("document.querySelectorAll(%s).length === %d", chromium.Quote(selector), n)))
}

func click(u *harness.ConsoleUser, labels ...string) {
	u.T.Helper()
	for _, label := range labels {
		u.OK(u.Browser.Click(label))
	}
}

// visit returns when the page of a fragment has replaced the current one.
func visit(u *harness.ConsoleUser, fragment string) {
	u.T.Helper()
	u.OK(u.Browser.Eval("new Promise(done => { addEventListener('hashchange', () => done(), {once: true}); location.hash = "+chromium.Quote(fragment)+" })", nil))
}

// inspect checks that the page fits a phone and a desktop, and takes its screenshots.
func inspect(u *harness.ConsoleUser, name string) {
	u.T.Helper()
	u.OK(u.Browser.Await(`!document.querySelector("[aria-busy]")?.checkVisibility()`))
	for _, screen := range []struct {
		name          string
		width, height int
	}{{"phone", 390, 844}, {"desktop", 1280, 800}} {
		u.OK(u.Browser.Resize(screen.width, screen.height))
		u.OK(u.Browser.Await(fmt.Sprintf("innerWidth === %d", screen.width)))
		var size struct{ Width, Height int }
		u.OK(u.Browser.Eval("({width: document.documentElement.scrollWidth, height: document.documentElement.scrollHeight})", &size))
		if size.Width > screen.width {
			u.T.Errorf("%s is %d pixels wide on a %s", name, size.Width, screen.name)
		}
		var clipped []string // these hide their overflow from the document
		u.OK(u.Browser.Eval(`[...document.querySelectorAll("aside nav, .card, .table, dialog, dialog .content")].filter(e => e.scrollWidth > e.clientWidth + 1).map(e => e.innerText)`, &clipped))
		if len(clipped) > 0 {
			u.T.Errorf("parts of %s do not fit on a %s: %q", name, screen.name, clipped)
		}
		if dir := os.Getenv("UNUM_SCREENSHOTS"); dir != "" {
			u.OK(u.Browser.Resize(screen.width, min(size.Height, 2*screen.height)))
			for _, scheme := range []string{"dark", "light"} {
				u.OK(u.Browser.Prefer(scheme))
				u.OK(u.Browser.Screenshot(filepath.Join(dir, name+"-"+screen.name+"-"+scheme+".png")))
			}
			u.OK(u.Browser.Resize(screen.width, screen.height))
		}
	}
}

func line(u *harness.ConsoleUser, script string) string {
	u.T.Helper()
	return strings.TrimSpace(u.Must("n1", script))
}

func TestConsoleInBrowser(t *testing.T) {
	testenv.Declare(t, testenv.Quick, testenv.Console)
	t.Parallel()
	testenv.Program(t, "chromium")
	u := harness.NewConsoleUser(harness.Up(t, 3, "--resources", "cpus=4,mem=8GiB"))
	const listening = "ss -Hltn 'sport = 7404' | awk '{ print $4 }'"
	if got := line(u, listening); got != "" {
		t.Fatalf("%s listens before anyone has asked", got)
	}
	said := u.Must("n1", "UNUM console 2>&1")
	link, _, _ := strings.Cut(said, "\n")
	if got := line(u, listening); got != "127.0.0.1:7404" || !strings.Contains(said, "ssh -N -L 7404:127.0.0.1:7404 n1") {
		t.Fatalf("listening on %q after: %s", got, said)
	}
	// The browser must resolve no name. The page of metrics has no security policy that would refuse the request first.
	var reached string
	u.OK(u.Browser.Open("http://127.0.0.1:7401/metrics"))
	see(u, "unum_")
	u.OK(u.Browser.Eval(`Promise.all(["127.0.0.1", "localhost"].map(h => fetch("//" + h + ":7401/metrics", {mode: "no-cors"}).then(() => h, () => "-"))).then(String)`, &reached))
	if reached != "127.0.0.1,-" {
		t.Fatalf("the browser reaches %s", reached)
	}
	u.OK(u.Browser.Open("http://127.0.0.1:7404/"))
	see(u, "Log in to Unum")
	inspect(u, "login")
	u.OK(u.Browser.Open(link))
	see(u, "3 of 3", "The cluster is healthy")
	u.OK(u.Browser.Await(`location.hash === "#/" && document.cookie === ""`))
	var session string
	u.OK(u.Browser.Eval(`localStorage.getItem("unum-session")`, &session))
	click(u, "Jobs")
	see(u, "No job is running")
	inspect(u, "empty")

	step(u, "jobs", consoleJobs)
	step(u, "storage", consoleStorage)
	step(u, "files", consoleFiles)
	step(u, "overview", consoleOverview)
	step(u, "services", consoleServices)
	step(u, "vms", consoleVMs)
	step(u, "schedules", consoleSchedules)
	step(u, "events", consoleEvents)
	click(u, "Log out")
	see(u, "You have logged out")
	u.OK(u.Browser.Open(link))
	see(u, "This link does not work")
	step(u, "rights", consoleRights)
	step(u, "faults", consoleFaults)

	_, token, _ := strings.Cut(link, "=")
	if log, err := os.ReadFile("/var/lib/unum-lab/" + u.Name + "/logs/n1.log"); !bytes.Contains(log, []byte("console session began")) {
		t.Errorf("the log does not mention the session: %v", err)
	} else if bytes.Contains(log, []byte(token)) || bytes.Contains(log, []byte(session)) {
		t.Error("the log contains a token")
	}
}

func consoleJobs(u *harness.ConsoleUser) {
	// The queue fills every node but for one CPU, so that the last job must wait.
	ids := strings.Fields(u.Must("n1", `cd /unum && mkdir -m 777 work && cd work &&
		UNUM run --detach --name '<b>ticker</b>' sh -c 'echo "<i>first</i>"; echo oops >&2; until [ -e /unum/work/go ]; do sleep 0.2; done; echo second; exec sleep 999' &&
		UNUM submit --name train --cpus 3 --mem 2GiB --array 1-3 --time 1h sleep 999 &&
		UNUM submit --name broken sh -c 'exit 3' &&
		`+harness.UnumAs(4321)+`submit --name render --hold sleep 999 &&
		UNUM submit --name simulate --cpus 2 --mem 1GiB --hold sleep 999`))
	if len(ids) != 5 {
		u.T.Fatalf("job IDs: %q", ids)
	}
	ticker, train, large := ids[0], ids[1], ids[4]
	see(u, "<b>ticker</b>", "4 running and 2 waiting")
	count(u, "tbody b", 0)
	inspect(u, "jobs")

	// Only the keyboard: filter, then open the one job that is left.
	u.OK(cmp.Or(u.Browser.Press("/"), u.Browser.Type("simul")))
	count(u, "tbody tr", 1)
	u.OK(cmp.Or(u.Browser.Press("Tab"), u.Browser.Press("Enter")))
	see(u, "Job "+large, "Why it waits")
	click(u, "Release")
	see(u, "waits for 2 CPUs", "1 CPU free of 4 CPUs")
	count(u, ".why .missing:not(.key)", 3)
	inspect(u, "job-waiting")
	click(u, "Full explanation")
	see(u, "job "+large+" waits for 2 CPUs")
	click(u, "Hold")
	see(u, "Release")
	seeIn(u, ".why .notice", "unum release "+large)
	click(u, "Kill", "Cancel")
	if got := line(u, "UNUM why "+large); !strings.Contains(got, "held") {
		u.T.Errorf("after Cancel: %s", got)
	}
	click(u, "Kill")
	inspect(u, "confirm")
	click(u, "Kill")
	seeIn(u, "h1 .badge", "cancelled")
	see(u, "The job was told to end")

	visit(u, "/jobs/"+ticker)
	see(u, "was chosen")
	miss(u, "The job was told to end")          // that was another job
	seeIn(u, ".output .stdout", "<i>first</i>") // the page also shows the command, which has the same words
	seeIn(u, ".output .stderr", "oops")
	u.Must("n1", "touch /unum/work/go")
	seeIn(u, ".output .stdout", "second")
	inspect(u, "job-running")
	step(u, "migrate", func(u *harness.ConsoleUser) {
		testenv.CRIU(u.T, criu.Find)
		click(u, "Migrate", "Migrate")
		see(u, "The job moved from", "It has moved 1 time")
	})
	click(u, "Kill", "Kill")
	see(u, "End of the output")

	visit(u, "/jobs/"+train)
	click(u, "Active tasks")
	count(u, "tbody tr", 3)
	click(u, train+"_2")
	see(u, "Job "+train+"_2", "3 CPUs, 2 GiB")
	visit(u, "/jobs?phase=ended")
	see(u, "broken", "failed", "simulate")
	visit(u, "/jobs/999999")
	see(u, "There is no job 999999")
	click(u, "Usage")
	seeIn(u, "tbody", "root")
	inspect(u, "usage")
}

func consoleStorage(u *harness.ConsoleUser) {
	u.Must("n1", `UNUM volume create projects && UNUM volume set projects --quota 1GiB && cd /unum/projects &&
		mkdir results "$(printf 'bad\377dir')" many && (cd many && seq -w 120 | xargs touch) && ln -s results latest &&
		echo old >report.txt && echo gone >gone.txt && echo secret >private && chmod 600 private &&
		echo '<script>throw 1</script>' >"$(printf 'bad\377dir/<img src=x onerror=alert(1)>\n+&%%41#.html')" &&
		UNUM share add projects /unum/projects --s3 --read-only --public --cors https://app.test`)
	click(u, "Storage")
	see(u, "No snapshots", "of 1 GiB", "public", "CORS: https://app.test")
	seeIn(u, ".badge.good", "served")
	for _, name := range []string{"spare", "monday"} {
		click(u, "Snapshot") // of the root volume
		u.OK(cmp.Or(u.Browser.Type(name), u.Browser.Press("Enter")))
		see(u, "Took the snapshot "+name)
	}
	u.Must("n1", "UNUM volume snapshot projects before")
	click(u, "Delete spare of root", "Delete")
	see(u, "The snapshot was deleted", "before")
	if got := line(u, "echo $(ls /unum/.snapshot; ls /unum/projects/.snapshot)"); got != "monday before monday" {
		u.T.Errorf("snapshots of the root volume, and of the one inside: %q", got)
	}
	inspect(u, "storage")
}

func consoleFiles(u *harness.ConsoleUser) {
	u.Must("n2", "cd /unum/projects && echo new >report.txt && rm gone.txt")
	click(u, "Files", "projects")
	see(u, "report.txt")
	inspect(u, "files")
	click(u, "Versions of report.txt")
	see(u, "before")
	inspect(u, "versions")
	click(u, "Restore", "Restore")
	see(u, "Restored the version")
	visit(u, "/files/projects/.snapshot/before")
	u.OK(cmp.Or(u.Browser.Press("/"), u.Browser.Type("gone")))
	count(u, "tbody tr", 1)
	click(u, "Restore", "Restore")
	count(u, "dialog", 0)
	if got := u.Must("n2", "cd /unum/projects && cat report.txt gone.txt"); got != "old\ngone\n" {
		u.T.Errorf("restored: %q", got)
	}

	click(u, "projects", "latest")
	seeIn(u, ".crumbs", "results")

	visit(u, "/files/projects/many")
	count(u, "tbody tr", 100)
	click(u, "Next")
	count(u, "tbody tr", 20)

	const odd = `<img src=x onerror=alert(1)>\n+&%41#.html`
	click(u, "projects", `bad\xFFdir`, odd)
	testenv.Await(u.T, "the download", func() bool {
		names, _ := filepath.Glob(u.Browser.Downloads + "/*.html")
		if len(names) == 0 {
			return false
		}
		got, _ := os.ReadFile(names[0])
		return string(got) == "<script>throw 1</script>\n"
	})
	click(u, "Delete "+odd, "Delete")
	see(u, "This folder is empty")

	local := filepath.Join(u.T.TempDir(), "a b+é.txt")
	for _, contents := range []string{"one", "two"} {
		u.OK(cmp.Or(os.WriteFile(local, []byte(contents), 0o644), u.Browser.ChooseFiles(local)))
		if contents == "two" {
			click(u, "Replace")
		}
		see(u, "uploaded")
		click(u, "Close")
		if got := u.Must("n3", "cat /unum/projects/bad*dir/'a b+é.txt'"); got != contents {
			u.T.Errorf("uploaded %q, want %q", got, contents)
		}
	}
	u.Must("n1", "UNUM volume set projects --quota 1MiB")
	large := filepath.Join(u.T.TempDir(), "large")
	u.OK(cmp.Or(os.WriteFile(large, bytes.Repeat([]byte("x"), 32<<20), 0o644), u.Browser.ChooseFiles(large)))
	seeIn(u, "dialog", "quota", `bad\xffdir`)
	inspect(u, "upload")
	click(u, "Close")
	u.Must("n1", "UNUM volume set projects --quota 1GiB && ! ls /unum/projects/bad*dir/large")
	click(u, "New folder")
	u.OK(cmp.Or(u.Browser.Type("sub"), u.Browser.Press("Enter")))
	click(u, "sub")
	see(u, "This folder is empty")
}

func consoleOverview(u *harness.ConsoleUser) {
	click(u, "Overview")
	count(u, `.plot .line[d^="M"]`, 4*3)
	inspect(u, "overview")
	u.OK(u.Browser.Eval("performance.clearResourceTimings()", nil))
	click(u, "24 hours")
	u.OK(u.Browser.Await(`performance.getEntriesByType("resource").some(r => r.name.endsWith("span=24h") && r.responseStatus === 200)`))
	click(u, "Drain", "Drain") // n1
	see(u, "accepts no new jobs until unum undrain")
	u.OK(u.Browser.Press("Escape"))
	click(u, "Undrain")
	see(u, "n1 accepts jobs again")
	click(u, "Switch theme")
	u.OK(u.Browser.Await(`getComputedStyle(document.documentElement).colorScheme === "dark"`))
	u.OK(u.Browser.Eval(`localStorage.removeItem("unum-theme"); delete document.documentElement.dataset.theme`, nil))
}

// consoleRights logs in as an ordinary user.
func consoleRights(u *harness.ConsoleUser) {
	u.Must("n1", "UNUM user add ana --uid 4321")
	u.OK(u.Browser.Open(line(u, harness.UnumAs(4321)+"console")))
	see(u, "3 of 3")
	miss(u, "Drain")
	click(u, "Services", "idle")
	see(u, "No replicas")
	miss(u, "Scale")
	click(u, "Schedules")
	see(u, "No schedules")
	task := line(u, `UNUM queue --json | sed -n 's/^ *"id": \([0-9]*\),/\1/p' | head -n 1`)
	// The server refuses what the pages do not offer.
	for _, action := range []string{"jobs/" + task + "/kill", "nodes/n2/undrain", "snapshots/create?volume=root", "files/remove?path=/projects/report.txt",
		"services/idle/scale?replicas=1", "services/idle/restart", "services/idle/remove", "schedules/0/root/run", "schedules/0/root/remove"} {
		var status int
		u.OK(u.Browser.Eval(`import("/api.js").then(api => api.post(`+chromium.Quote(action)+`)).then(() => 200, e => e.status)`, &status))
		if status != 403 {
			u.T.Errorf("%s by an ordinary user: status %d", action, status)
		}
	}
	visit(u, "/files/projects")
	click(u, "private")
	see(u, "permission denied")
	u.Must("n1", "UNUM console && UNUM user set ana --disabled") // the unused link keeps the port open for a slow browser
	see(u, "Your session has ended")
	if out, code := u.Sh("n1", harness.UnumAs(4321)+"console"); code == 0 || !strings.Contains(out, "disabled") {
		u.T.Errorf("unum console of a disabled user: %d %s", code, out)
	}
}

func consoleFaults(u *harness.ConsoleUser) {
	u.Lab("kill", "n2", "n3")
	u.OK(u.Browser.Open(line(u, "cd / && UNUM console")))
	see(u, "The cluster has no majority", "1 of 3", "Try:")
	inspect(u, "no-majority")
	click(u, "Events")
	see(u, "quorum lost", "may be missing")
	inspect(u, "events-no-majority")
	u.Lab("kill", "n1")
	see(u, "The daemon on n1 does not answer")
	inspect(u, "unreachable")
}

func TestConsoleShowsBackups(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Console)
	t.Parallel()
	testenv.Program(t, "chromium")
	u, in := harness.NewConsoleUser(harness.Up(t, 1)), "cd "+t.TempDir()+" && "
	u.Must("n1", in+`head -c 2M /dev/urandom >/unum/f && for to in good rotten; do UNUM backup create $to; done &&
		UNUM backup schedule good && UNUM backup schedule good --verify && UNUM backup verify good &&
		printf ROT | dd of="$(find rotten -name '*.part' -size +1M)" bs=1 seek=500000 conv=notrunc && ! UNUM backup verify rotten`)
	u.OK(u.Browser.Open(line(u, "UNUM console 2>/dev/null")))
	click(u, "Storage")
	see(u, "intact", "1 damaged", "These backups cannot be restored completely")
	seeIn(u, ".badge.error", "damaged")
	inspect(u, "backups")
}
