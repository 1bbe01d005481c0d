package files

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/test/harness"
)

// These programs run inside a node for TestLimits. They spell out the documented numbers instead of using the constants.

const firstUser, secondUser = 1001, 1002

func init() {
	for name, run := range map[string]func([]string) error{"limit": reachLimit, "saver": saveFiles} {
		harness.Workers[name] = func(args []string) int {
			if err := run(args); err != nil {
				fmt.Println(err)
				return 1
			}
			return 0
		}
	}
}

// saveFiles creates and syncs small files in a directory until its input ends, and prints the longest that one took.
func saveFiles(args []string) error {
	save := func(i int) error {
		f, err := os.Create(fmt.Sprint(args[0], "/", i))
		if err != nil {
			return err
		}
		_, err = f.WriteString("note\n")
		return errors.Join(err, f.Sync(), f.Close())
	}
	if err := cmp.Or(syscall.Setuid(secondUser), save(0)); err != nil {
		return err
	}
	fmt.Println("saving")
	ended := make(chan struct{})
	go func() { io.Copy(io.Discard, os.Stdin); close(ended) }()
	var slowest time.Duration
	for i, last := 1, false; !last; i++ {
		select {
		case <-ended:
			last = true
		case <-time.After(100 * time.Millisecond):
		}
		began := time.Now()
		if err := save(i); err != nil {
			return err
		}
		slowest = max(slowest, time.Since(began))
	}
	fmt.Println(slowest.Round(time.Millisecond))
	return nil
}

// reachLimit runs the named one of fileLimits in a directory.
func reachLimit(args []string) error {
	l := fileLimits[slices.IndexFunc(fileLimits, func(l fileLimit) bool { return l.name == args[0] })]
	if !l.admin {
		if err := syscall.Setuid(firstUser); err != nil {
			return err
		}
	}
	if err := os.Chdir(args[1]); err != nil {
		return err
	}
	return l.reach()
}

// upTo takes n steps that must succeed, and another that must fail with the given words.
func upTo(n int, refusal string, step func(i int) error) error {
	if err := repeat(n, 1, step); err != nil {
		return err
	}
	return refused(step(n), refusal)
}

// repeat takes n steps, some at a time.
func repeat(n, atOnce int, step func(i int) error) error {
	failures := make([]error, atOnce)
	var wg sync.WaitGroup
	for first := range atOnce {
		wg.Go(func() {
			for i := first; i < n && failures[first] == nil; i += atOnce {
				if err := step(i); err != nil {
					failures[first] = fmt.Errorf("step %d of %d: %w", i, n, err)
				}
			}
		})
	}
	wg.Wait()
	return cmp.Or(failures...)
}

func refused(err error, words string) error {
	if err == nil || !strings.Contains(err.Error(), words) {
		return fmt.Errorf("beyond the limit: %v, want %q", err, words)
	}
	return nil
}

func longestName(prefix string, i int) string {
	return fmt.Sprintf("%s%0*d", prefix, 255-len(prefix), i)
}

func reachNames() error {
	target, tooLong := strings.Repeat("t", 4095), syscall.ENAMETOOLONG.Error()
	return errors.Join(
		repeat(2000, 1, func(i int) error { return os.Symlink(target, longestName("", i)) }),
		refused(os.Symlink(target+"t", "link"), tooLong),
		refused(os.Symlink(target, longestName("", 0)+"n"), tooLong))
}

func reachFileSize() error {
	f, err := os.Create("f")
	if err != nil {
		return err
	}
	const pieces = 4096
	return errors.Join(upTo(pieces, syscall.EFBIG.Error(), func(i int) error {
		_, err := f.WriteAt([]byte("x"), min(int64(i+1)*(1<<50/pieces)-1, 1<<50))
		return err
	}), f.Sync(), f.Close())
}

func reachLinks() error {
	tooMany := syscall.EMLINK.Error()
	return errors.Join(os.WriteFile("f", nil, 0o644), os.Mkdir("links", 0o755), os.Mkdir("dirs", 0o755),
		upTo(65_000-1, tooMany, func(i int) error { return os.Link("f", longestName("links/", i)) }),
		upTo(64_998, tooMany, func(i int) error { return os.Mkdir(longestName("dirs/", i), 0o755) }))
}

func reachAttributes() error {
	const large, full = 64 << 10, "no space left"
	return repeat(20, 1, func(file int) error {
		name := strconv.Itoa(file)
		return errors.Join(os.WriteFile(name, nil, 0o644),
			refused(unix.Setxattr(name, "user.larger", make([]byte, large+1), 0), syscall.E2BIG.Error()),
			upTo(256, full, func(i int) error {
				var value []byte
				if i >= 256-(1<<20)/large && i < 256 {
					value = make([]byte, large)
				}
				return unix.Setxattr(name, longestName("user.", i), value, 0)
			}),
			refused(unix.Setxattr(name, longestName("user.", 0), []byte{1}, 0), full))
	})
}

// reachLocks holds the locks of three files together, and releases them by exiting.
func reachLocks() error {
	return repeat(3, 1, func(file int) error {
		fd, err := unix.Open(strconv.Itoa(file), unix.O_RDWR|unix.O_CREAT, 0o644)
		if err != nil {
			return err
		}
		return upTo(4096, syscall.EFBIG.Error(), func(i int) error {
			return unix.FcntlFlock(uintptr(fd), unix.F_SETLK, &unix.Flock_t{Type: unix.F_WRLCK, Start: int64(2 * i), Len: 1})
		})
	})
}

// withVolumes uses the control API, because a process for each step would take many times as long.
func withVolumes(f func(context.Context, api.VolumesClient) error) error {
	c, err := api.Dial(context.Background(), socket.Path())
	if err != nil {
		return err
	}
	defer c.Close()
	return f(context.Background(), c.Volumes)
}

func reachUserQuotas() error {
	return withVolumes(func(ctx context.Context, c api.VolumesClient) error {
		const first = 20_000
		give := func(name string, uid int) error {
			return cmp.Or(os.WriteFile(name, nil, 0o644), os.Chown(name, uid, uid))
		}
		return errors.Join(upTo(800, "at most 800 users", func(i int) error {
			if _, err := c.Set(ctx, &api.SetVolumeRequest{Name: "root", Uid: new(uint32(first + i)), UserFileQuota: new(uint64(1))}); err != nil {
				return err
			}
			return give(strconv.Itoa(i), first+i)
		}), refused(give("more", first+799), syscall.EDQUOT.Error()))
	})
}

func reachSnapshots() error {
	return withVolumes(func(ctx context.Context, c api.VolumesClient) error {
		return upTo(10_000, "already has 10000 snapshots", func(i int) error {
			if err := os.WriteFile("f", fmt.Appendln(nil, i), 0o644); err != nil {
				return err
			}
			_, err := c.Snapshot(ctx, &api.SnapshotRequest{Volume: "root", Name: fmt.Sprint("s", i)})
			return err
		})
	})
}

// createVolume mounts it in the working directory.
func createVolume(ctx context.Context, c api.VolumesClient, name string) error {
	dir, err := os.Getwd()
	if err == nil {
		_, err = c.Create(ctx, &api.CreateVolumeRequest{Name: name, At: []byte(dir + "/" + name)})
	}
	return err
}

// longestVolume returns a volume name of the greatest length.
func longestVolume(i int) string { return fmt.Sprintf("v%063d", i) }

func reachVolumeName() error {
	return withVolumes(func(ctx context.Context, c api.VolumesClient) error {
		name := longestVolume(0)
		if err := errors.Join(createVolume(ctx, c, name), refused(createVolume(ctx, c, name+"v"), "at most 64 characters")); err != nil {
			return err
		}
		_, err := c.Delete(ctx, &api.DeleteVolumeRequest{Name: name})
		return err
	})
}

// volumesAtOnce is how many volumes are created or changed at a time. Each creation waits for an election.
const volumesAtOnce = 48

// reachVolumes and reachLayouts stop well below their limits.
func reachVolumes() error {
	return withVolumes(func(ctx context.Context, c api.VolumesClient) error {
		return repeat(5000, volumesAtOnce, func(i int) error { return createVolume(ctx, c, longestVolume(i)) })
	})
}

func reachLayouts() error {
	return withVolumes(func(ctx context.Context, c api.VolumesClient) error {
		return repeat(1000, volumesAtOnce, func(i int) error {
			_, err := c.Set(ctx, &api.SetVolumeRequest{Name: longestVolume(i), Copies: new(uint32(1))})
			return err
		})
	})
}
