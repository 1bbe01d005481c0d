// Package slurmopt reads command lines and values as Slurm's commands do: options in the style of getopt_long,
// durations, memory sizes, points in time and host lists. It does no I/O and reads no clock.
package slurmopt

import (
	"errors"
	"fmt"
	"strings"
	"unicode/utf8"
)

// Version is the release of Slurm whose options and formats the commands follow.
const Version = "22.05.8"

// TypographicDashes are what word processors and web pages put in place of - and --.
const TypographicDashes = "\u2010\u2011\u2012\u2013\u2014\u2015\u2212"

// Arg says whether an option takes a value.
type Arg uint8

// The kinds of options.
const (
	None     Arg = iota
	Required     // --name=v, --name v, -Xv or -X v
	Optional     // only --name=v or -Xv, because the next word could be an operand
)

// Option describes one option of a command.
type Option struct {
	Name  string // the long name, without dashes
	Short rune   // 0: none
	Arg   Arg
}

// Found is one use of an option.
type Found struct {
	Name  string // the full long name, however the option was spelled
	Value string
}

// Scan reads the options before the first operand, and returns that operand and all that follows as rest. A long name
// may be shortened to any unique prefix, short options may be clustered, and "--" ends the options. The error joins
// all faults, one a line; the other results are valid even then.
func Scan(options []Option, args []string) (found []Found, rest []string, err error) {
	return scan(options, args, false)
}

// ScanAll is Scan for commands whose options may also follow their operands.
func ScanAll(options []Option, args []string) (found []Found, operands []string, err error) {
	return scan(options, args, true)
}

type scanner struct {
	options []Option
	args    []string // not read yet
	found   []Found
}

func scan(options []Option, args []string, mixed bool) ([]Found, []string, error) {
	s := scanner{options: options, args: args}
	var operands []string
	var faults []error
	for len(s.args) > 0 {
		word := s.args[0]
		first, _ := utf8.DecodeRuneInString(strings.TrimLeft(word, "-"))
		typographic := strings.ContainsRune(TypographicDashes, first)
		isOption := typographic || len(word) > 1 && word[0] == '-'
		if !isOption && !mixed {
			break
		}
		if s.args = s.args[1:]; word == "--" {
			break
		}
		switch {
		case !isOption:
			operands = append(operands, word)
		case typographic:
			faults = append(faults, fmt.Errorf("an option starts with a typographic dash (%U); type - or -- instead", first))
		case word[1] == '-':
			faults = append(faults, s.long(word[2:]))
		default:
			faults = append(faults, s.cluster(word[1:]))
		}
	}
	return s.found, append(operands, s.args...), errors.Join(faults...)
}

func (s *scanner) long(word string) error {
	name, value, attached := strings.Cut(word, "=")
	o, err := s.lookup(name)
	if err != nil {
		return err
	}
	if attached && o.Arg == None {
		return fmt.Errorf("option --%s takes no value", o.Name)
	}
	return s.take(o, "--"+o.Name, value, attached)
}

func (s *scanner) lookup(name string) (Option, error) {
	var match Option
	var names []string
	for _, o := range s.options {
		if o.Name == name {
			return o, nil
		}
		if name != "" && strings.HasPrefix(o.Name, name) {
			match, names = o, append(names, "--"+o.Name)
		}
	}
	switch len(names) {
	case 0:
		return Option{}, fmt.Errorf("unrecognized option %q", "--"+name)
	case 1:
		return match, nil
	}
	return Option{}, fmt.Errorf("option --%s is ambiguous: it could be %s", name, strings.Join(names, ", "))
}

func (s *scanner) cluster(letters string) error {
	for letters != "" {
		r, size := utf8.DecodeRuneInString(letters)
		letters = letters[size:]
		o, ok := s.short(r)
		if !ok {
			return fmt.Errorf("unrecognized option %q", "-"+string(r))
		}
		if o.Arg != None {
			return s.take(o, "-"+string(r), letters, letters != "")
		}
		s.found = append(s.found, Found{Name: o.Name})
	}
	return nil
}

func (s *scanner) short(r rune) (Option, bool) {
	for _, o := range s.options {
		if o.Short == r && r != 0 {
			return o, true
		}
	}
	return Option{}, false
}

// take records an option. A required value that is not attached is the next word.
func (s *scanner) take(o Option, spelled, value string, attached bool) error {
	if o.Arg == Required && !attached {
		if len(s.args) == 0 {
			return fmt.Errorf("option %s needs a value", spelled)
		}
		value, s.args = s.args[0], s.args[1:]
	}
	s.found = append(s.found, Found{o.Name, value})
	return nil
}
