package vm

import (
	"bufio"
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/job/driver/vm"
	"github.com/unum-os/unum/test/harness"
)

// awaitOutput waits until the output of the guest's current job matches.
func awaitOutput(g harness.VM, pattern string) {
	g.T.Helper()
	var out string
	defer func() {
		if g.T.Failed() {
			g.T.Logf("output: %q", out)
		}
	}()
	harness.Until(g.T, g.VMName+" prints "+pattern, 2*harness.MigrationLimit, func() bool {
		out, _ = g.Sh("n1", fmt.Sprint("UNUM logs ", g.AwaitState("n1", "running").Job))
		return regexp.MustCompile(pattern).MatchString(out)
	})
}

// vmUsers returns the commands with which two ordinary users run unum on n1.
func vmUsers(c harness.MigrationLab) (owner, other string) {
	c.Must("n1", "touch /run/u && mount --bind UNUM /run/u") // the build directory may be closed to users
	return "env -C /unum " + harness.AsZora + "/run/u ", "setpriv --reuid 4712 --regid 4712 --clear-groups /run/u "
}

// TestVirtualMachineUEFI installs a guest from an ISO. Its variables must survive a move, a failover and a change.
func TestVirtualMachineUEFI(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.VM)
	testenv.Program(t, "genisoimage")
	t.Parallel()
	if _, err := vm.NewVariables(); err != nil {
		testenv.Missing(t, "needs ovmf: scripts/deps full")
	}
	c := upForVMs(t)
	g := c.GuestDisk("installer", "efi")
	owner, _ := vmUsers(c)
	c.Must("n1", `cd /unum; mkdir d; truncate -s 8M d/efi.img d/gpt.img; chown 4711 d/*
		put() { printf $1 | dd of=d/gpt.img bs=1 seek=$2 conv=notrunc status=none; }; put '\356' 450; put '\125\252' 510`)
	const create = "vm create efi --mem 128M --grace 1s --patience 0 --firmware uefi --disk d/efi.img --cdrom efi.img"
	g.Matches("n1", owner+create, false, "efivars.*permission to create")
	g.Matches("n1", "cd /unum; chown 4711 d; install -m 666 /dev/null d/efi.img.efivars; "+owner+create, false, "belongs to another user")
	g.Matches("n1", "chown 4711 /unum/d/*; "+owner+create, false, "has 0 bytes")
	g.Matches("n1", "rm /unum/d/*.efivars; "+owner+create+" && stat -c '%u %a' /unum/d/*.efivars", true, "4711 600")
	g.Matches("n1", owner+"vm create gpt --mem 128M --disk d/gpt.img --cdrom efi.img --json && UNUM vm remove --force gpt", true, `"firmware": "uefi"`)
	awaitOutput(g, "(?s)installed.*count 1")
	for i, node := range []string{"n3", "n2"} {
		placeOn(g, node)
		c.Must("n1", "printf + | UNUM vm console efi")
		awaitOutput(g, fmt.Sprint("count ", 2+i))
	}
	c.Must("n2", "sync /unum/d/efi.img") // as a guest's flush does
	c.Lab("kill", "n2")
	awaitOutput(g, "count 4")
	g.Matches("n1", "cd /unum; rm efi.img; cp -p d/efi.img d/new.img; "+owner+"vm set efi --eject --restart --remove-disk d/efi.img --add-disk d/new.img", true, "did not power off by itself")
	awaitOutput(g, "count 5")
	const back = "vm set efi --remove-disk d/new.img --add-disk d/efi.img"
	g.Matches("n1", "UNUM vm stop --force efi; rm /unum/d/*.efivars; "+owner+back, false, `new.img.efivars", which is gone`)
	g.Matches("n1", owner+back+" --firmware uefi --json", true, "/efi.img.efivars")
}

func TestVirtualMachineSet(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.VM)
	t.Parallel()
	c := upForVMs(t)
	g := c.GuestDisk("tiny", "box")
	owner, other := vmUsers(c)
	c.Must("n1", "cd /unum; truncate -s 1M a b taken private; chmod 600 private; chown 4711 box.img a b taken")
	c.Must("n1", owner+"vm create rival --mem 64M --disk b --disk taken --port 2223:22 && UNUM vm stop --force rival && "+owner+"vm set rival --remove-disk b")
	c.Must("n1", owner+"vm create box --mem 64M --disk box.img --disk a")
	first := g.AwaitWrites("n1")
	g.Matches("n1", other+"vm set box --restart", false, "another user")
	g.Matches("n1", owner+"vm set box", false, "no setting")
	g.Matches("n1", owner+"vm set box --cpus 2", false, "--restart")
	g.Matches("n1", "UNUM vm set box --restart --add-disk /unum/private", false, "owner needs permission")
	for args, want := range map[string]string{
		"--add-disk taken": `in use by .*"rival"`, "--add-disk a": "twice", "--cdrom a": "twice", "--cdrom private": "permission",
		"--cdrom /etc/hosts": "must be in /unum", "--remove-disk b": "no such disk", "--remove-disk a --remove-disk box.img": "needs a disk",
		"--cpus 0": "1 to 255", "--mem 900G": "memory", "--firmware efi": "bios or uefi", "--boot cdrom": "no CD",
		"--port 22": "administrator", "--port 2223:22": "2223",
	} {
		g.Matches("n1", owner+"vm set box --restart "+args, false, want)
	}
	if g.AwaitWrites("n1").Boot != first.Boot {
		t.Error("a refused change has restarted the guest")
	}
	g.Matches("n1", owner+"vm set box --restart --add-disk b --format qcow2", false, "earlier settings.*not in qcow2 format")
	g.AwaitWrites("n1")
	g.Matches("n1", "cd /unum; UNUM vm set box --restart --mem 96M --cpus 2 --port 2222:22 --remove-disk a --add-disk b && UNUM vm list box", true,
		`^virtual machine box is (?s:.*)running .* 2222:22 +/unum/box.img,/unum/b\n`)
	placeOn(g, "n2")
	g.Matches("n2", "ps -ww -o uid=,args= -C qemu-system-x86", true, `^ *4711 .*-smp 2 -m 983\d\dK .*hostfwd=tcp::22-:22.*"/unum/b"`)
	g.AwaitWrites("n1")
	c.Must("n1", "ln -s a /unum/link; "+owner+"vm set rival --add-disk link && "+owner+"vm set rival --remove-disk link")

	g.Matches("n1", "cd /unum; UNUM vm stop box; cp -p box.img new; mv new box.img; UNUM vm start box", false, "another file has replaced it")
	c.Must("n1", owner+"vm set box --remove-disk box.img --add-disk box.img --no-ports && "+owner+"vm set rival --port 2222:22 && UNUM vm start box")
	g.AwaitWrites("n1")
}

// TestVirtualMachineScreen looks at a guest on another node with an independent VNC client.
func TestVirtualMachineScreen(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.VM)
	testenv.Program(t, "gvnccapture")
	t.Parallel()
	c := upForVMs(t)
	g := c.GuestDisk("tiny", "box")
	owner, other := vmUsers(c)
	c.Must("n1", "chown 4711 /unum/box.img; "+owner+"vm create box --mem 64M --disk box.img")
	g.Matches("n1", other+"vm screen box", false, "another user")
	_, _, out, errOut := c.StartCaller("exec " + owner + "vm screen box")
	var password string
	if _, err := fmt.Fscanf(out, "address: 127.0.0.1:5900\npassword: %s\n", &password); err != nil {
		t.Fatal(err, errOut)
	}
	capture := func(password string) string {
		return "rm -f /run/s.png; python3 " + c.VMTestdata("capture.py") + " " + password + " /run/s.png"
	}
	g.AwaitWrites("n1")
	for _, node := range harness.ThreeNodes {
		placeOn(g, node)
		g.Matches("n1", capture(password), true, `\d{3}x4\d\d`)
	}
	g.Matches("n1", capture("mistyped"), false, "No such file")
	g.Matches("n1", owner+"vm screen box --port 5900", false, "in use")
	g.Matches("n1", "UNUM vm stop box && UNUM vm screen box", false, "unum vm start")
}

// TestVirtualMachineTrim has Linux fill and discard its second disk.
func TestVirtualMachineTrim(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.VM)
	t.Parallel()
	if _, err := os.Stat("/opt/unum-guest/boot"); err != nil {
		testenv.Missing(t, "needs the guest's kernel: scripts/deps full")
	}
	c := upForVMs(t)
	g := c.GuestDisk("linux", "tux")
	c.Must("n1", "cd /unum; truncate -s 8M data.img; UNUM vm create tux --mem 192M --disk tux.img --disk data.img")
	awaitOutput(g, "tux is up")
	for _, step := range [][2]string{{"dd if=/dev/vda of=/dev/vdb bs=1M skip=1 count=8 conv=fsync", "8"}, {"blkdiscard /dev/vdb", "0"}} {
		c.Must("n1", "echo '"+step[0]+"' | UNUM vm console tux")
		harness.Until(t, "the disk takes "+step[1]+" MiB", harness.MigrationLimit, func() bool { return strings.Fields(c.Must("n1", "du -m /unum/data.img"))[0] == step[1] })
	}
}

// TestBlockDevicePage runs the page's commands. A connected client must keep its data when the server's node fails.
func TestBlockDevicePage(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.VM)
	testenv.Program(t, "qemu-nbd")
	t.Parallel()
	page, err := os.ReadFile("../../docs/guide/block-devices.md")
	if err != nil {
		t.Fatal(err)
	}
	blocks := regexp.MustCompile("(?s)```sh\n(.*?)```").FindAllStringSubmatch(strings.NewReplacer("\nunum ", "\nUNUM ", "alpha", "n3").Replace(string(page)), -1)
	c := upForVMs(t)
	g := harness.VM{Cluster: c.Cluster}
	c.Must("n1", "set -e; UNUM drain n1; UNUM drain n3\n"+blocks[0][1]+"UNUM undrain n1; UNUM undrain n3; cp keys.psk /run")
	g.Matches("n1", "qemu-img info nbd://n3", false, "TLS")
	client := "set -e; cd /run\n" + blocks[1][1]
	g.Matches("n1", client+"timeout 60 "+vm.Program+" -S -display none -monitor stdio -object $key -drive if=virtio,discard=unmap,$disk <<E\nquit\nE", true, "10 GiB")
	_, in, pipe, _ := c.StartCaller(client + "exec timeout 200 qemu-io -d unmap -t writeback --object $key --image-opts $disk 2>&1")
	lines := bufio.NewScanner(pipe)
	do := func(command string) {
		t.Helper()
		for fmt.Fprintln(in, command); lines.Scan() && !strings.Contains(lines.Text(), "failed"); {
			if strings.Contains(lines.Text(), "ops/sec") {
				return
			}
		}
		t.Fatalf("%s: %q", command, lines.Text())
	}
	c.Must("n2", "pgrep qemu-nbd")
	do("write -P 7 0 4M")
	c.Lab("kill", "n2")
	do("read -P 7 0 4M")
	do("discard 0 4M")
	g.Matches("n1", "du /unum/nbd/disk.img", true, `^0\s`)
	in.Close()
}
