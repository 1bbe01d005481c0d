package each

import (
	"fmt"
	"io"
	"strings"
	"time"
)

const (
	// drawEvery is how often the line of progress is drawn.
	drawEvery = 200 * time.Millisecond
	// barWidth is the bar's width, in characters.
	barWidth = 24
)

// line says how far a job array is. done of total commands have ended, ran of them in the time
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

// progressBar is the terminal line that shows the progress.
type progressBar struct {
	to    io.Writer // nil: none
	drawn bool
}

// show replaces the line.
func (b *progressBar) show(text string) {
	fmt.Fprintf(b.to, "\r\x1b[K%.79s", text)
	b.drawn = true
}

// clear erases the line, before something else is printed.
func (b *progressBar) clear() {
	if b.drawn {
		fmt.Fprint(b.to, "\r\x1b[K")
		b.drawn = false
	}
}
