package monitor

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/job/container"
)

// maxHealthOutput bounds what the log gets of a failed check's output, in bytes.
const maxHealthOutput = 1 << 10

// healthCheck combines the image's check with the service's.
func (m *monitor) healthCheck() container.Health {
	var image container.Health
	if c := m.image.Healthcheck; c != nil {
		image = container.Health{Test: c.Test, Interval: max(c.Interval, 0), Timeout: max(c.Timeout, 0), StartPeriod: max(c.StartPeriod, 0),
			StartInterval: max(c.StartInterval, 0), Retries: uint32(max(c.Retries, 0))}
	}
	h := m.Options.Health.Over(image)
	if len(h.Test) > 1 && h.Test[0] == "CMD-SHELL" && len(m.image.Shell) > 0 {
		h.Test = slices.Concat([]string{"CMD"}, m.image.Shell, h.Test[1:])
	}
	return h
}

// watchHealth sets the verdict, and keeps it up to date.
func (m *monitor) watchHealth() {
	h := m.healthCheck()
	if h.Argv() == nil {
		m.verdict.Store(&container.Verdict{Condition: container.Unchecked})
		return
	}
	m.verdict.Store(&container.Verdict{Condition: container.Starting, Why: "its first health check has not ended"})
	go func() {
		for began := time.Now(); ; {
			was := *m.verdict.Load()
			time.Sleep(h.Pause(was, time.Since(began)))
			failure, output := m.check(&h)
			now := h.Next(was, time.Since(began), failure)
			if now.Condition == container.Unhealthy && was.Condition != container.Unhealthy {
				fmt.Fprintf(os.Stderr, "unum: the container is unhealthy: %s, with the output %q\n", failure, bytes.TrimSpace(output))
			}
			m.verdict.Store(&now)
		}
	}()
}

// check runs the health command. The failure is empty if it has passed. Only the owner may see the output.
func (m *monitor) check(h *container.Health) (failure string, output []byte) {
	ctx, cancel := context.WithTimeout(context.Background(), h.Timeout)
	defer cancel()
	late := fmt.Sprintf("its health command did not end within %v", h.Timeout)
	p, err := m.runCommand(ctx, &Command{Argv: h.Argv()})
	if err != nil && ctx.Err() != nil {
		return late, nil
	} else if err != nil {
		return "its health command could not start", []byte(err.Error())
	}
	defer p.close()
	defer context.AfterFunc(ctx, func() { m.interrupt(p) })()
	p.feed(&Input{End: true})
	code := p.relay(func(_ int, data []byte) {
		output = append(output, data[:min(len(data), maxHealthOutput-len(output))]...)
	})
	switch {
	case ctx.Err() != nil:
		return late, output
	case code == 0:
		return "", nil
	}
	return fmt.Sprint("its health command ended with exit code ", code), output
}
