package lab

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"os"
	"strconv"
	"sync"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/sys/procinfo"
)

// sleepButton is a FIFO in a node's own /run. Writing to it suspends the node.
const sleepButton = "/run/unum-lab-suspend"

// SuspendCommand is the shell command with which a node suspends itself. Outside a lab it only fails.
const SuspendCommand = "test -p " + sleepButton + " && echo > " + sleepButton

// wakeOnLAN is the EtherType of a magic packet.
const wakeOnLAN = 0x0842

// Suspend puts a node to sleep: its processes stop and it answers nothing, until Wake or a Wake-on-LAN packet.
func (l *Lab) Suspend(ctx context.Context, node string) error {
	_, err := l.ask(ctx, node, request{Op: "suspend"}, nil)
	return err
}

// Wake wakes a suspended node, as its power button would.
func (l *Lab) Wake(ctx context.Context, node string) error {
	_, err := l.ask(ctx, node, request{Op: "wake"}, nil)
	return err
}

func suspendCommands(open opener) []*cobra.Command {
	return []*cobra.Command{{
		Use: "suspend NODE...", Short: "Put nodes to sleep",
		Long: `Stop all processes of nodes and silence their networks, without telling the
cluster. A node sleeps until unum lab wake, or until a Wake-on-LAN packet reaches
it. This machine itself is never suspended.`,
		Example: "  unum lab suspend n4", Args: cobra.MinimumNArgs(1),
		RunE: onNodes(open, allArgs, func(ctx context.Context, l *Lab, node string, _ []string) error { return l.Suspend(ctx, node) }),
	}, {
		Use: "wake NODE...", Short: "Wake suspended nodes, as their power buttons would",
		Example: "  unum lab wake n4", Args: cobra.MinimumNArgs(1),
		RunE: onNodes(open, allArgs, func(ctx context.Context, l *Lab, node string, _ []string) error { return l.Wake(ctx, node) }),
	}}
}

// hidePower keeps a node's programs from suspending the machine through sysfs. They cannot reach its systemd either,
// because the node has its own /run.
func hidePower() error {
	err := unix.Mount("tmpfs", "/sys/power", "tmpfs", unix.MS_RDONLY, "")
	if err != nil && !errors.Is(err, unix.ENOENT) {
		return fmt.Errorf("/sys/power: %w", err)
	}
	return nil
}

// sleeper is the part of a node's init that imitates a suspended machine.
type sleeper struct {
	srv *server

	mu      sync.Mutex // is taken before srv.mu
	card    *os.File   // receives magic packets; nil while awake
	stopped []int
}

func (s *sleeper) asleep() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.card != nil
}

// watchButton creates sleepButton and serves it for as long as init lives.
func (s *sleeper) watchButton() error {
	if err := unix.Mkfifo(sleepButton, 0o600); err != nil {
		return fmt.Errorf("%s: %w", sleepButton, err)
	}
	f, err := os.OpenFile(sleepButton, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	go func() {
		for buf := make([]byte, 64); ; {
			if _, err := f.Read(buf); err != nil {
				return
			}
			if err := s.suspend(); err != nil {
				fmt.Fprintln(os.Stderr, "lab init: suspend:", err)
			}
		}
	}()
	return nil
}

func (s *sleeper) suspend() error {
	if os.Getpid() != 1 {
		return errors.New("only a node's init can suspend it")
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.card != nil {
		return nil
	}
	eth, err := net.InterfaceByName("eth0")
	if err != nil {
		return err
	}
	protocol := binary.NativeEndian.Uint16(binary.BigEndian.AppendUint16(nil, wakeOnLAN))
	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_DGRAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, int(protocol))
	if err != nil {
		return err
	}
	card := os.NewFile(uintptr(fd), "eth0")
	if err := s.nft(`table ip asleep {
		chain input { type filter hook prerouting priority -500; iifname eth0 drop; }
		chain output { type filter hook postrouting priority 500; oifname eth0 drop; }
	}`); err != nil {
		return errors.Join(err, card.Close())
	}
	s.card = card
	go s.listen(card, eth.HardwareAddr)
	return s.stopAll()
}

// stopAll stops the node's processes. Those that are stopped already are left out, so that they stay so after waking.
func (s *sleeper) stopAll() error {
	seen, deadline := map[int]bool{1: true}, time.Now().Add(stopTime)
	for before := 0; len(seen) > before; { // until nobody has forked
		before = len(seen)
		entries, err := os.ReadDir("/proc")
		if err != nil {
			return err
		}
		for _, e := range entries {
			pid, err := strconv.Atoi(e.Name())
			if err != nil || seen[pid] {
				continue
			}
			if seen[pid] = true; procinfo.StatOf(pid).State != 'T' && unix.Kill(pid, unix.SIGSTOP) == nil {
				s.stopped = append(s.stopped, pid)
				stop(pid, deadline)
			}
		}
	}
	return nil
}

// listen matches frames as a network card does, until card is closed.
func (s *sleeper) listen(card *os.File, mac net.HardwareAddr) {
	magic := append(bytes.Repeat([]byte{0xff}, 6), bytes.Repeat(mac, 16)...)
	for frame := make([]byte, 1500); ; {
		n, err := card.Read(frame)
		if err != nil {
			return
		}
		if bytes.Contains(frame[:n], magic) {
			if err := s.wake(); err != nil {
				fmt.Fprintln(os.Stderr, "lab init: wake:", err)
			}
		}
	}
}

func (s *sleeper) wake() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.card == nil {
		return nil
	}
	if err := s.nft("delete table ip asleep"); err != nil {
		return err
	}
	for _, pid := range s.stopped {
		_ = unix.Kill(pid, unix.SIGCONT) // it may have been killed
	}
	card := s.card
	s.card, s.stopped = nil, nil
	return card.Close()
}

// nft changes the node's packet filter. It goes through the server, which reaps all of init's children.
func (s *sleeper) nft(command string) error {
	_, done, err := s.srv.start(request{Argv: []string{"nft", command}, Env: os.Environ(), Dir: "/"}, []int{0, 1, 2}, false)
	if err == nil && <-done != 0 {
		err = errors.New("nft failed in the node, or is not installed there; see the node's log")
	}
	return err
}
