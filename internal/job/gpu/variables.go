package gpu

import (
	"bytes"
	"slices"
	"strconv"
	"strings"

	"github.com/unum-os/unum/internal/job/jobapi"
)

const visibleVariable = "CUDA_VISIBLE_DEVICES"

// Renumber sets the variables of a program that can open only the given GPUs. CUDA numbers those from 0.
func Renumber(p *jobapi.Program, own []uint32) {
	var inJob, onNode []string
	for i, number := range own {
		inJob, onNode = append(inJob, strconv.Itoa(i)), append(onNode, strconv.Itoa(int(number)))
	}
	Setenv(p, visibleVariable+"="+strings.Join(inJob, ","))
	if unsetenv(p, jobapi.GPUsVariable); len(own) > 0 {
		Setenv(p, jobapi.GPUsVariable+"="+strings.Join(onNode, ","))
	}
}

// Select sets the variables of a program that can open all GPUs, and is to use the given ones.
func Select(p *jobapi.Program, own []uint32) {
	Renumber(p, own)
	Restore(p)
}

// Restore undoes Renumber for a program that has inherited such variables, but can open all GPUs.
func Restore(p *jobapi.Program) {
	onNode := p.Getenv(jobapi.GPUsVariable)
	if onNode == "" {
		return
	}
	numbers, visible := strings.Split(onNode, ","), strings.Split(p.Getenv(visibleVariable), ",")
	for i, word := range visible {
		if n, err := strconv.Atoi(word); err == nil && 0 <= n && n < len(numbers) {
			visible[i] = numbers[n]
		}
	}
	if unsetenv(p, jobapi.GPUsVariable); visible[0] != "" {
		Setenv(p, visibleVariable+"="+strings.Join(visible, ","))
	}
}

// Forget removes what Renumber has told an outer job, for a program whose variables already have the node's numbers.
func Forget(p *jobapi.Program) { unsetenv(p, jobapi.GPUsVariable) }

// Setenv adds entries of the form NAME=value, which replace those of the same names.
func Setenv(p *jobapi.Program, entries ...string) {
	for _, e := range entries {
		name, _, _ := strings.Cut(e, "=")
		unsetenv(p, name)
		p.Env = append(p.Env, []byte(e))
	}
}

func unsetenv(p *jobapi.Program, name string) {
	prefix := []byte(name + "=")
	p.Env = slices.DeleteFunc(slices.Clone(p.Env), func(e []byte) bool { return bytes.HasPrefix(e, prefix) })
}
