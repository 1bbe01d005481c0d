package wasi

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"github.com/tetratelabs/wazero"
	"golang.org/x/sys/unix"
)

// cacheParent holds each user's cache of compiled modules.
var cacheParent = "/var/tmp"

// maxCache bounds the bytes of one user's cache on one node, apart from the newest module.
const maxCache = 512 << 20

func cachePath() string { return fmt.Sprint(cacheParent, "/unum-wasm-", os.Geteuid()) }

// openCache returns a path to this user's cache, or "" if anybody else could have written to it. The path leads
// through a descriptor that stays open, so the directory cannot be replaced after the check.
func openCache() string {
	os.Mkdir(cachePath(), 0o700)
	dir, err := unix.Open(cachePath(), unix.O_RDONLY|unix.O_CLOEXEC|unix.O_DIRECTORY|unix.O_NOFOLLOW, 0)
	if err != nil {
		return ""
	}
	var st unix.Stat_t
	if unix.Fstat(dir, &st) != nil || int(st.Uid) != os.Geteuid() || st.Mode&0o077 != 0 {
		unix.Close(dir)
		return ""
	}
	return fmt.Sprint("/proc/self/fd/", dir)
}

// containsCache reports whether the cache is, or would be, at or below a directory.
func containsCache(dir string) bool {
	is, err := os.Stat(dir)
	if err != nil {
		return true
	}
	resolved, _ := filepath.EvalSymlinks(cacheParent)
	for _, path := range []string{cachePath(), resolved} {
		for last := ""; path != last; last, path = path, filepath.Dir(path) {
			if st, err := os.Lstat(path); err == nil && os.SameFile(st, is) {
				return true
			}
		}
	}
	return false
}

// compileCached does without the cache if that is unsafe, damaged or on a full disk.
func compileCached(ctx context.Context, binary []byte) (wazero.Runtime, wazero.CompiledModule, error) {
	compile := func(c wazero.RuntimeConfig) (wazero.Runtime, wazero.CompiledModule, error) {
		r := wazero.NewRuntimeWithConfig(ctx, c)
		m, err := r.CompileModule(ctx, binary)
		return r, m, err
	}
	path := openCache()
	if path == "" {
		return compile(wazero.NewRuntimeConfig())
	}
	trimCache(path, maxCache)
	if cache, err := wazero.NewCompilationCacheWithDir(path); err == nil {
		if r, m, err := compile(wazero.NewRuntimeConfig().WithCompilationCache(cache)); err == nil {
			return r, m, nil
		}
	}
	r, m, err := compile(wazero.NewRuntimeConfig())
	if err == nil { // the cache was at fault
		trimCache(path, -1)
	}
	return r, m, err
}

// trimCache removes the least recently read files beyond a size.
func trimCache(dir string, size int64) {
	paths, _ := filepath.Glob(dir + "/*/*")
	stats := map[string]*unix.Stat_t{}
	for _, path := range paths {
		stats[path] = new(unix.Stat_t)
		unix.Lstat(path, stats[path]) // another job may have removed it
	}
	slices.SortFunc(paths, func(a, b string) int { return int(stats[b].Atim.Sec - stats[a].Atim.Sec) })
	for _, path := range paths {
		if size -= stats[path].Size; size < 0 {
			os.Remove(path)
		}
	}
}
