package console

import (
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

func TestNoticesInBrowser(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Console)
	testenv.Program(t, "chromium")
	t.Parallel()
	u := harness.NewConsoleUser(harness.Up(t, 1))
	const markup = `<img src=x onerror=alert(1)><b>bold</b>`
	u.Must("n1", harness.UnumAs(4002)+"notify root '"+markup+"' "+strings.Repeat("wide", 100))
	link, _, _ := strings.Cut(u.Must("n1", "UNUM console 2>&1"), "\n")
	u.OK(u.Browser.Open(link))
	seeIn(u, ".notices", "4002 on n1", markup)
	count(u, ".notices img, .notices b", 0)
	inspect(u, "notices")

	// The console also shows what has been read elsewhere meanwhile.
	u.Must("n1", "UNUM notify root second; UNUM notices")
	visit(u, "#/jobs")
	seeIn(u, ".notices", markup, "second")
	u.Must("n1", "UNUM notify root third")
	seeIn(u, ".notices", "third")
	click(u, "Mark as read")
	miss(u, "third")
	if got := line(u, "UNUM notices"); got != "" {
		t.Errorf("still unread: %q", got)
	}
}
