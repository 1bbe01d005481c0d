package monitor

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"os/signal"
	"runtime"
	"sync"
	"sync/atomic"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/job/container"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/shim"
)

// spareThreads are started in advance, because the Go runtime dies if the container's process limit denies it one.
const spareThreads = 8

// oomScore makes the monitor the last process that the memory limit kills. runc resets it for the container's processes.
const oomScore = "-999"

// maxSignals bounds the signals that wait to be forwarded.
const maxSignals = 64

type monitor struct {
	Plan
	children *reaper
	root     int // the open overlay
	engine   int // the listening socket, if Options.EngineSockets is set
	image    jobapi.ImageConfig
	template struct{ Process json.RawMessage } // of config.json
	commands atomic.Int32                      // those of callers that are running
	verdict  atomic.Pointer[container.Verdict]
	sessions sync.RWMutex // each caller's command holds it for reading
}

// Main runs a container, and returns its exit code.
func Main() int {
	unix.CloseOnExec(shim.FirstFile)
	daemon := os.NewFile(shim.FirstFile, "daemon")
	m := &monitor{}
	if shim.Read(daemon, &m.Plan) != nil {
		fmt.Fprintln(os.Stderr, "unum: the daemon starts this internal command; do not run it directly")
		return jobapi.CodeFailed
	}
	if os.Remove(m.Dir+"/"+EvictedName) == nil {
		fmt.Fprintln(os.Stderr, "unum: the container starts from its image: its own files were deleted while it was stopped, because the node's disk was nearly full")
	}
	signals := make(chan os.Signal, maxSignals)
	var first *process
	listener, err := m.setUp(daemon)
	if err == nil && !m.OneOff {
		first, err = m.start(listener, signals)
	}
	if err != nil {
		_ = shim.Write(daemon, Report{Problem: errs.Line(err)}) // without a daemon, the exit code must do
		return jobapi.CodeFailed
	}
	_ = shim.Write(daemon, Report{}) // or else the next daemon finds it running
	daemon.Close()
	if m.OneOff {
		return m.runOneOff(listener)
	}
	go m.forward(signals, first)
	code := first.relay(func(_ int, data []byte) { os.Stdout.Write(data) })
	m.awaitSessions()
	return code
}

// setUp does all that precedes the first process.
func (m *monitor) setUp(daemon *os.File) (_ *net.UnixListener, err error) {
	_ = os.WriteFile("/proc/self/oom_score_adj", []byte(oomScore), 0) // without CAP_SYS_RESOURCE, only its small size protects it
	if m.Options.PidsLimit > 0 {
		reserveThreads()
	}
	if m.children, err = newReaper(); err != nil {
		return nil, err
	}
	if err := m.configure(daemon); err != nil {
		return nil, err
	}
	return m.listen()
}

func (m *monitor) start(listener net.Listener, signals chan<- os.Signal) (*process, error) {
	signal.Notify(signals) // until now, they have cancelled the start
	first, err := m.runContainer()
	if err == nil {
		m.watchHealth()
		go m.serve(listener, first)
	}
	return first, err
}

// configure completes the bundle.
func (m *monitor) configure(daemon *os.File) error {
	prepared, err := m.prepare()
	if err != nil {
		return err
	}
	var config []byte
	if err := cmp.Or(shim.Write(daemon, Report{Prepared: prepared}), shim.Read(daemon, &config)); err != nil {
		return err
	}
	return errors.Join(json.Unmarshal(config, &m.template), os.WriteFile(bundle+"/config.json", config, 0o600))
}

// SocketPath returns a path of the socket in an open directory, whose own path may be too long for an address.
func SocketPath(dir *os.File) string { return fdPath(int(dir.Fd())) + "/" + SocketName }

func fdPath(fd int) string { return fmt.Sprint("/proc/self/fd/", fd) }

func (m *monitor) listen() (*net.UnixListener, error) {
	dir, err := os.Open(m.Dir)
	if err != nil {
		return nil, err
	}
	defer dir.Close()
	return net.ListenUnix("unix", &net.UnixAddr{Name: SocketPath(dir)})
}

// forward turns SIGTERM, by which every part of Unum stops a job, into the container's stop signal.
func (m *monitor) forward(signals <-chan os.Signal, first *process) {
	chosen, _ := container.ParseSignal(m.Options.StopSignal) // the daemon has checked it
	stop := syscall.Signal(cmp.Or(chosen, m.image.StopSignal, int(unix.SIGTERM)))
	for sig := range signals {
		switch sig {
		case unix.SIGCHLD, unix.SIGURG, unix.SIGPIPE: // the monitor's own
		case unix.SIGTERM:
			m.children.signal(first.pid, stop)
		default:
			m.children.signal(first.pid, sig.(syscall.Signal))
		}
	}
}

func reserveThreads() {
	var locked sync.WaitGroup
	locked.Add(spareThreads)
	for range spareThreads {
		go func() {
			runtime.LockOSThread()
			defer runtime.UnlockOSThread()
			locked.Done()
			locked.Wait()
		}()
	}
	locked.Wait()
}
