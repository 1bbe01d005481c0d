package each

import (
	"fmt"
	"strings"
	"time"
)

const (
	// drawEvery is how often the line of progress is drawn.
	drawEvery = 200 * time.Millisecond
	// barWidth is the bar's width, in characters.
	barWidth = 24
)

// draw draws the line of progress.
func (s *run) draw() {
	if s.cfg.Progress == nil {
		return
	}
	busy := 0
	for _, w := range s.workers {
		if len(w.tasks) > 0 {
			busy++
		}
	}
	s.progress(line(s.ended, s.total.Load(), s.all.Load(), s.failed, s.out, busy, s.ended-s.skipped, time.Since(s.began)))
}

// line says how far a sweep is. done of total commands have ended, ran of them in the time
// that it has taken.
func line(done, total uint64, all bool, failed uint64, out, nodes int, ran uint64, took time.Duration) string {
	var b strings.Builder
	if all && total > 0 {
		n := int(done * barWidth / total)
		fmt.Fprintf(&b, "[%s%s] %d of %d", strings.Repeat("#", n), strings.Repeat(" ", barWidth-n), done, total)
	} else {
		fmt.Fprintf(&b, "%d done", done)
	}
	if failed > 0 {
		fmt.Fprintf(&b, ", %d failed", failed)
	}
	fmt.Fprintf(&b, ", %d on %d nodes", out, nodes)
	if sec := took.Seconds(); ran > 0 && sec > 0 {
		rate := float64(ran) / sec
		fmt.Fprintf(&b, ", %.1f/s", rate)
		if all && total > done {
			fmt.Fprintf(&b, ", %v left", time.Duration(float64(total-done)/rate*1e9).Round(time.Second))
		}
	}
	return b.String()
}

// progress puts text in the place of the last line of progress.
func (s *run) progress(text string) {
	if s.cfg.Progress == nil {
		return
	}
	if text == "" {
		s.clear()
		return
	}
	fmt.Fprintf(s.cfg.Progress, "\r\x1b[K%.79s", text)
	s.drawn = true
}

// clear makes place for what is printed.
func (s *run) clear() {
	if s.drawn {
		fmt.Fprint(s.cfg.Progress, "\r\x1b[K")
		s.drawn = false
	}
}
