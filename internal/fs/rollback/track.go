package rollback

import (
	"encoding/json"
	"errors"
	"io"
	"io/fs"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/client"
)

// followed is what the next daemon is told of a job.
type followed struct {
	Job    ids.Job     `json:"job"`
	Shim   int         `json:"shim"`
	Began  string      `json:"began"` // the shim's, as the kernel says it: another process may have its number later
	Logs   []ids.Inode `json:"logs"`
	Writes []ids.Inode `json:"writes"`
}

// followedFormat is the version of the file that has them.
const followedFormat = 1

type followedFile struct {
	Version int        `json:"version"`
	Jobs    []followed `json:"jobs"`
}

// job is one that is followed. Follow makes it anew.
type job struct {
	followed
	space namespace
	logs  []*jobLog
}

// jobLog is a log of a followed job.
type jobLog struct {
	ino  ids.Inode
	gone atomic.Bool

	mu    sync.Mutex
	noted map[ids.Inode]*noted
}

// live returns the logs that are not known to be gone.
func (j *job) live() []*jobLog {
	gone := func(l *jobLog) bool { return l.gone.Load() }
	if !slices.ContainsFunc(j.logs, gone) {
		return j.logs
	}
	return slices.DeleteFunc(slices.Clone(j.logs), gone)
}

// has reports whether a log is the job's; j may be nil.
func (j *job) has(log ids.Inode) bool { return j != nil && slices.Contains(j.Logs, log) }

// newJob goes on with what old, which may be nil, has noted.
func newJob(f followed, old *job) (*job, error) {
	space, err := openNamespace(f.Shim)
	if err != nil {
		return nil, err
	}
	j := &job{followed: f, space: space}
	for _, ino := range f.Logs {
		l := &jobLog{ino: ino}
		if old.has(ino) && old.space.id == space.id {
			l = old.logs[slices.Index(old.Logs, ino)]
		}
		j.logs = append(j.logs, l)
	}
	return j, nil
}

// tracker holds the tracked jobs and keeps their list on disk for the next daemon.
type tracker struct {
	fs   disk.FS
	file string

	changing sync.Mutex             // serializes changes of all and file
	all      atomic.Pointer[[]*job] // never changed in place
	threads  threads

	leftMu sync.Mutex
	left   map[client.Handle]*job // what jobs still had open when Unfollow was called
}

// opener returns the job that has opened a handle, or nil. The job may have ended.
func (t *tracker) opener(h client.Handle) *job {
	for _, j := range *t.all.Load() {
		if h.Opener == uint32(j.Shim) {
			return j
		}
	}
	t.leftMu.Lock()
	defer t.leftMu.Unlock()
	return t.left[h]
}

// recordLeft remembers which of the open handles belong to an ending job, and forgets those that have been closed.
func (t *tracker) recordLeft(j *job, open []client.Handle) {
	t.leftMu.Lock()
	defer t.leftMu.Unlock()
	left := map[client.Handle]*job{}
	for _, h := range open {
		if h.Opener == uint32(j.Shim) {
			left[h] = j
		} else if earlier := t.left[h]; earlier != nil {
			left[h] = earlier
		}
	}
	t.left = left
}

// find returns a job, nil if it is not followed.
func (t *tracker) find(id ids.Job) *job {
	for _, j := range *t.all.Load() {
		if j.Job == id {
			return j
		}
	}
	return nil
}

// Follow has what a job changes from now on noted in exactly these logs. shim is process 1 of its PID namespace, and
// writes are the files that it has open for writing. The job stands still meanwhile, or has not begun.
func (t *Tree) Follow(id ids.Job, shim int, logs, writes []ids.Inode) error {
	t.jobs.changing.Lock()
	defer t.jobs.changing.Unlock()
	began, err := beginning(shim)
	if err != nil {
		return errs.Wrap(err, "track the changes of a job", "")
	}
	j, err := newJob(followed{id, shim, began, slices.Clone(logs), slices.Clone(writes)}, t.jobs.find(id))
	if err != nil {
		return errs.Wrap(err, "track the changes of a job", "")
	}
	jobs := append(t.jobs.others(id), j)
	if err := t.jobs.save(jobs); err != nil {
		j.space.close()
		return errs.Wrap(err, "track a job's changes in", t.cfg.File)
	}
	t.jobs.replace(id, jobs)
	for _, h := range t.client.Handles(0) { // the threads that have opened them may end
		if t.jobs.of(h.Opener) == j {
			t.client.SetOpener(h.Ino, h.Number, uint32(shim))
		}
	}
	return nil
}

// Unfollow ends that. The logs stay as they are.
func (t *Tree) Unfollow(id ids.Job) {
	t.jobs.changing.Lock()
	defer t.jobs.changing.Unlock()
	j := t.jobs.find(id)
	if j == nil {
		return
	}
	t.jobs.recordLeft(j, t.client.Handles(0))
	jobs := t.jobs.others(id)
	t.jobs.replace(id, jobs)
	if err := t.jobs.save(jobs); err != nil {
		t.cfg.Log.Warn("cannot update the list of tracked jobs; the next daemon may track a job needlessly", "job", uint64(id), "err", err)
	}
}

// Logs returns those of a job that are not known to be gone.
func (t *Tree) Logs(id ids.Job) (logs []ids.Inode) {
	if j := t.jobs.find(id); j != nil {
		for _, l := range j.live() {
			logs = append(logs, l.ino)
		}
	}
	return logs
}

// Lost says that changes were lost with a session: entries and marks may be among them.
func (t *Tree) Lost() {
	for _, j := range *t.jobs.all.Load() {
		for _, l := range j.logs {
			l.mu.Lock()
			l.noted = nil
			l.mu.Unlock()
		}
	}
}

func (t *tracker) others(id ids.Job) []*job {
	return slices.DeleteFunc(slices.Clone(*t.all.Load()), func(j *job) bool { return j.Job == id })
}

// replace makes jobs those that are followed, of which that with this id is new, or missing.
func (t *tracker) replace(id ids.Job, jobs []*job) {
	old := t.find(id)
	t.all.Store(&jobs)
	if old != nil {
		old.space.close()
	}
}

// save does not sync: no job outlives its machine.
func (t *tracker) save(jobs []*job) error {
	if len(jobs) == 0 {
		return t.fs.RemoveAll(t.file)
	}
	all := followedFile{Version: followedFormat}
	for _, j := range jobs {
		all.Jobs = append(all.Jobs, j.followed)
	}
	part := t.file + ".part"
	f, err := disk.Create(t.fs, part)
	if err != nil {
		return err
	}
	if err := errors.Join(json.NewEncoder(f).Encode(all), f.Close()); err != nil {
		return errors.Join(err, t.fs.Remove(part))
	}
	return t.fs.Rename(part, t.file)
}

// load returns the jobs of the daemon before whose shims are still there.
func (t *tracker) load() (jobs []*job, err error) {
	f, err := t.fs.Open(t.file)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	defer f.Close()
	var all followedFile
	if err := json.NewDecoder(f).Decode(&all); err != nil && err != io.EOF { // an empty one is of before a loss of power
		return nil, err
	}
	if all.Version > followedFormat {
		return nil, errs.E(errs.NotSupported, "", "", "written by a later version of unum: format %d, but this version reads format %d", all.Version, followedFormat)
	}
	for _, f := range all.Jobs {
		if began, err := beginning(f.Shim); err != nil || began != f.Began {
			continue
		}
		if j, err := newJob(f, nil); err == nil { // else it has just ended
			jobs = append(jobs, j)
		}
	}
	return jobs, nil
}
