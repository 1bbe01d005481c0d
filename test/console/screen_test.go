package console

import (
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// litPixels is an expression for the number of pixels of the guest's screen that are not black.
const litPixels = `(c => c?.width > 0 ? c.getContext("2d").getImageData(0, 0, c.width, c.height).data.filter((v, i) => i % 4 === 0 && v > 0).length : 0)(document.querySelector(".display canvas"))`

// The owner sees the screen of a guest on another node, and reboots the guest with its keyboard.
func TestConsoleShowsScreen(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Console)
	testenv.Program(t, "chromium")
	t.Parallel()
	u := harness.NewConsoleUser(harness.Up(t, 2))
	g := u.GuestDisk("tiny", "box")
	u.Must("n1", "UNUM drain n1; chown 4711 /unum/box.img; "+harness.UnumAs(4711)+"vm create box --mem 64M --disk /unum/box.img")
	before := g.AwaitWrites("n1")

	logIn(u, 4321)
	click(u, "VMs")
	seeIn(u, "tbody", "running")
	miss(u, "Screen")
	u.OK(u.Browser.Open(consoleURL + "screen.html?name=box"))
	seeIn(u, ".notice.error", "another user")

	logIn(u, 4711)
	click(u, "VMs")
	seeIn(u, "tbody", "Screen")
	inspect(u, "vms-screen")
	follow(u, "Screen of box")
	u.OK(u.Browser.Await(litPixels + " > 500")) // the messages of the BIOS
	inspect(u, "screen")
	click(u, "Ctrl-Alt-Del")
	harness.Until(t, "the guest boots again", harness.MigrationLimit, func() bool { return g.AwaitWrites("n1").Boot != before.Boot })

	u.Must("n1", "UNUM vm stop --force box")
	see(u, "The guest has moved or stopped")
	click(u, "Reconnect")
	seeIn(u, ".notice.error", "is stopped")
	u.Must("n1", "UNUM vm start box")
	g.AwaitWrites("n1")
	click(u, "Reconnect")
	u.OK(u.Browser.Await(litPixels + " > 500"))

	logOutElsewhere(u)
	count(u, ".display canvas", 0)
}
