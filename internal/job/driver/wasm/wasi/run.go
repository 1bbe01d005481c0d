// Package wasi runs a WebAssembly command (WASI preview 1) in this process, on wazero.
//
// The module gets its arguments, the environment, the standard streams, clocks, random numbers, its job's secrets,
// and the working directory as /. It can reach no other file, no socket and no process.
package wasi

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/signal"
	"runtime/debug"
	"slices"
	"strings"
	"syscall"
	"unsafe"

	"github.com/tetratelabs/wazero"
	"github.com/tetratelabs/wazero/experimental"
	"github.com/tetratelabs/wazero/experimental/sysfs"
	"github.com/tetratelabs/wazero/imports/wasi_snapshot_preview1"
	"github.com/tetratelabs/wazero/sys"
	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/printable"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/job/jobapi"
)

// maxModule bounds a module's file, in bytes, as browsers do.
const maxModule = 1 << 30

// Main runs a module and exits, if the arguments of this process ask for that.
func Main() {
	if len(os.Args) < 3 || os.Args[1] != jobapi.WasmArg {
		return
	}
	defaultSignals()
	code, err := run(context.Background(), os.Args[2:])
	if err != nil {
		for line := range strings.SplitSeq(fmt.Sprintf("unum: %s: %v", os.Args[2], err), "\n") {
			fmt.Fprintln(os.Stderr, printable.String(strings.ReplaceAll(line, "\t", "  ")))
		}
	}
	os.Exit(code)
}

// defaultSignals lets signals act as on a C program. Go would ignore some, and print its stacks for others.
func defaultSignals() {
	var action [4]uint64 // a struct sigaction with SIG_DFL
	for _, s := range []syscall.Signal{unix.SIGHUP, unix.SIGINT, unix.SIGQUIT, unix.SIGABRT, unix.SIGUSR1, unix.SIGUSR2, unix.SIGPIPE,
		unix.SIGALRM, unix.SIGTERM, unix.SIGXCPU, unix.SIGXFSZ} {
		if !signal.Ignored(s) {
			unix.RawSyscall6(unix.SYS_RT_SIGACTION, uintptr(s), uintptr(unsafe.Pointer(&action)), 0, 8, 0, 0)
		}
	}
}

func run(ctx context.Context, args []string) (code int, err error) {
	binary, err := readModule(args[0])
	if errors.Is(err, fs.ErrNotExist) {
		return jobapi.CodeNotFound, errors.New("module not found")
	} else if err != nil {
		return jobapi.CodeNotExecutable, err
	}
	runtime, compiled, err := compileCached(ctx, binary)
	if err != nil {
		return jobapi.CodeNotExecutable, fmt.Errorf("invalid WebAssembly module: %w", err)
	}
	debug.FreeOSMemory() // the compiler's, which counts against the job's limit
	config, err := configure(args)
	if err == nil {
		_, err = wasi_snapshot_preview1.Instantiate(ctx, runtime)
	}
	if err != nil {
		return jobapi.CodeFailed, err
	}
	if compiled.ExportedFunctions()["_start"] == nil {
		return jobapi.CodeNotExecutable, errors.New("the module is not a WASI command: it exports no function _start")
	}
	module, err := runtime.InstantiateModule(experimental.WithMemoryAllocator(ctx, experimental.MemoryAllocatorFunc(allocate)), compiled, config)
	if code = jobapi.CodeNotExecutable; err == nil {
		code = jobapi.CodeSignal + int(unix.SIGABRT)
		_, err = module.ExportedFunction("_start").Call(ctx)
	}
	if exit, ok := errors.AsType[*sys.ExitError](err); ok {
		return int(min(exit.ExitCode(), 255)), nil // 256 must not become success
	} else if err != nil {
		return code, err
	}
	return 0, nil
}

func readModule(path string) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	st, err := f.Stat()
	if err != nil {
		return nil, err
	}
	if st.Size() > maxModule {
		return nil, fmt.Errorf("the module is larger than %d MiB", maxModule>>20)
	}
	b := make([]byte, st.Size())
	switch _, err = io.ReadFull(f, b); {
	case err != nil:
	case !bytes.HasPrefix(b, []byte("\x00asm")):
		err = errors.New("it is not a WebAssembly module, nor an executable file")
	case len(b) >= 8 && b[6] == 1:
		err = errors.New("it is a WebAssembly component; compile it for WASI preview 1 (wasip1)")
	}
	return b, err
}

func configure(args []string) (wazero.ModuleConfig, error) {
	// The cache holds native code, so a module that could write there could leave its sandbox.
	dir, err := openDir(".", containsCache("."))
	if err != nil {
		return nil, err
	}
	files := wazero.NewFSConfig().(sysfs.FSConfig).WithSysFSMount(dir, "/")
	const secretsDir = "/run/secrets"
	var st unix.Statfs_t
	if secrets, err := openDir(secretsDir, true); err == nil && unix.Fstatfs(secrets.root, &st) == nil && st.Type == unix.RAMFS_MAGIC &&
		st.Flags&unix.ST_RDONLY != 0 { // the shim's mount, not the node's own
		files = files.(sysfs.FSConfig).WithSysFSMount(secrets, secretsDir)
	}
	c := wazero.NewModuleConfig().WithArgs(args...).WithStartFunctions().
		WithStdin(os.Stdin).WithStdout(os.Stdout).WithStderr(os.Stderr).
		WithSysWalltime().WithSysNanotime().WithSysNanosleep().WithRandSource(rand.Reader).WithFSConfig(files)
	for _, e := range os.Environ() {
		if key, value, _ := strings.Cut(e, "="); !slices.Contains([]string{"", "UNUM_EXE", "UNUM_SOCKET", socket.ImageEnv}, key) {
			c = c.WithEnv(key, value)
		}
	}
	return c.WithEnv("PWD", "/"), nil
}

// memory is a module's linear memory. wazero's own grows by copying, and would need twice its size of the job's limit.
type memory struct{ mapped []byte }

func allocate(_, _ uint64) experimental.LinearMemory { return &memory{} }

// Reallocate returns nil if there is no room.
func (m *memory) Reallocate(size uint64) []byte {
	var b []byte
	var err error
	switch {
	case size == 0:
		return []byte{}
	case m.mapped == nil:
		b, err = unix.Mmap(-1, 0, int(size), unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANONYMOUS)
	default:
		b, err = unix.Mremap(m.mapped, int(size), unix.MREMAP_MAYMOVE)
	}
	if err == nil {
		m.mapped = b
	}
	return b
}

// Free leaves the memory to the end of the process, which follows.
func (m *memory) Free() {}
