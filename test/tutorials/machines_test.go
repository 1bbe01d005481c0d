package tutorials

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/slowdown"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// pageNetwork begins the machines' addresses in the pages. Each lab has another network.
const pageNetwork = "10.0.0."

// machines is a lab whose machines have Unum installed but belong to no cluster, like those of a reader.
type machines struct {
	*harness.Cluster
	names   []string // the host names of the lab's n1, n2 and so on
	network string   // takes the place of pageNetwork
	shells  map[string]*shell
}

// prepareMachine gives a machine its own copy of each directory that a reader changes, and a host name. The settings make
// the output independent of the host's size.
const prepareMachine = `set -e; umask 022; PATH=$PATH:/usr/sbin
	cp /etc/hosts /run/hosts; mkdir /run/own /run/own/etc /run/own/work /run/own/bin
	touch /run/own/bin/unum; mount --bind UNUM /run/own/bin/unum; mount --rbind /run/own/bin /usr/local/bin
	mount -t overlay -o lowerdir=/etc,upperdir=/run/own/etc,workdir=/run/own/work overlay /etc
	for dir in /mnt /var/log; do mount -t tmpfs -o mode=755 tmpfs $dir; done
	cp /run/hosts /etc/hosts; echo 127.0.1.1 $name >> /etc/hosts; hostname $name
	mkdir -p /etc/unum; printf 'share = %s\nresources = ["cpus=2", "mem=2GiB"]\n' $share > /etc/unum/unum.toml`

// addAccount adds a user who may use sudo. The pages assume the UID 1000, which a new installation gives its first user.
// The home is in /tmp, of which each machine has its own. A file in /run would keep the user's jobs on their node.
const addAccount = `set -e; PATH=$PATH:/usr/sbin
	for f in passwd group; do sed -i "/^$user:/d; /^[^:]*:[^:]*:1000:/d" /etc/$f; done; sed -i "/^$user:/d" /etc/shadow /etc/gshadow
	useradd --uid 1000 --user-group --create-home --base-dir /tmp --shell /bin/bash $user
	echo "$user ALL=(ALL) NOPASSWD: ALL" > /etc/sudoers.d/$user`

// powerOn makes the machines and accounts that the steps name.
func powerOn(t *testing.T, steps []step) *machines {
	t.Helper()
	testenv.Program(t, "sudo")
	m := &machines{Cluster: harness.Up(t, 1), shells: map[string]*shell{}}
	for _, s := range steps {
		if !s.skip && !slices.Contains(m.names, s.machine) {
			m.names = append(m.names, s.machine)
		}
	}
	// A lab's first machine always begins as a node.
	m.Must("n1", "UNUM down && find /var/lib/unum -mindepth 1 -delete")
	m.Lab("add", "--no-join", "--count", fmt.Sprint(len(m.names)-1))
	m.network = strings.TrimSuffix(strings.TrimSpace(m.Must("n1", "hostname -I")), "1")
	// A small build spreads only over small machines, so each gets a third of two CPUs.
	share := 0.68 / float64(runtime.NumCPU())
	for _, name := range m.names {
		m.Must(m.node(name), fmt.Sprintf("name=%s share=%.4f; %s", name, share, prepareMachine))
	}
	return m
}

// node returns the lab's name for a machine. It leaves other words unchanged.
func (m *machines) node(name string) string {
	if i := slices.Index(m.names, name); i >= 0 {
		return fmt.Sprint("n", i+1)
	}
	return name
}

// run types a command of a page, and returns its output with the page's addresses.
func (m *machines) run(user, machine, command, input string) (printed string, ok bool) {
	who := user + "@" + machine
	if m.shells[who] == nil {
		m.Must(m.node(machine), "user="+user+"; "+addAccount)
		m.shells[who] = m.logIn(user, machine)
	}
	printed, status, err := m.shells[who].run(strings.ReplaceAll(command, pageNetwork, m.network), input)
	if err != nil {
		m.T.Fatalf("%s$ %s: the shell has ended, or the command hangs: %v\n%s", who, command, err, printed)
	}
	return strings.ReplaceAll(printed, m.network, pageNetwork), status == "0"
}

// A shell is one login, which keeps its directory and variables from one command to the next.
type shell struct {
	in   io.Writer
	out  *bufio.Reader
	kill func()
}

func (m *machines) logIn(user, machine string) *shell {
	ctx, kill := context.WithCancel(context.Background())
	cmd := m.Command(ctx, "lab", "exec", "--name", m.Name, m.node(machine), "--", "sh", "-c", "exec su --login "+user+" 2>&1")
	in, err := cmd.StdinPipe()
	if err != nil {
		m.T.Fatal(err)
	}
	out, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		m.T.Fatal(err)
	}
	m.T.Cleanup(func() {
		kill()
		_ = cmd.Wait() // it was killed
	})
	// The shell inherits the pipe, so only closing it ends a read for certain.
	return &shell{in: in, out: bufio.NewReader(out), kill: func() { out.Close() }}
}

func (s *shell) run(command, input string) (printed, status string, err error) {
	const marker = "exit status of the step: "
	defer time.AfterFunc(slowdown.Timeout(2*harness.HangLimit), s.kill).Stop()
	// The command gets its own input, or it could consume the lines that are meant for the shell.
	if _, err := fmt.Fprintf(s.in, "{ %s\n} <<< '%s'; echo \"%s$?\"\n", command, input, marker); err != nil {
		return "", "", err
	}
	for {
		line, err := s.out.ReadString('\n')
		before, status, ended := strings.Cut(line, marker)
		if printed += before; ended || err != nil {
			return printed, strings.TrimSpace(status), err
		}
	}
}
