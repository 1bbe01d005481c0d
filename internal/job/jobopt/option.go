package jobopt

import (
	"errors"
	"fmt"
	"slices"
	"strings"
)

// Find returns the option with a long name or alias, or nil.
func Find(name string) *Option {
	for i := range Options {
		if o := &Options[i]; o.Name == name || slices.Contains(o.aliases, name) {
			return o
		}
	}
	return nil
}

// FindShort returns the option with a letter, or nil.
func FindShort(letter string) *Option {
	if i := slices.IndexFunc(Options, func(o Option) bool { return o.Short == letter }); i >= 0 && letter != "" {
		return &Options[i]
	}
	return nil
}

// Help returns what the option does in a command, and whether the command has it.
func (o *Option) Help(c Command) (string, bool) { return find(o.help, c) }

// Spelling returns the name that a command's help shows.
func (o *Option) Spelling(c Command) string {
	if o.aliasedBy&c != 0 {
		return o.aliases[0]
	}
	return o.Name
}

// Refusal says why a command lacks the option. It is nil if the command has it.
func (o *Option) Refusal(c Command) error {
	if _, has := o.Help(c); has {
		return nil
	}
	why, _ := find(o.refusals, c)
	return fmt.Errorf("--%s does not apply here: %s", o.Name, why)
}

const (
	// helpColumn is the number of characters before an option's help.
	helpColumn = 23
	// helpWidth is the number of characters at which help wraps.
	helpWidth = 92
)

// Usage lists a command's options with their help, for a command that has no flag library.
func Usage(c Command) string {
	var b strings.Builder
	for i := range Options {
		o := &Options[i]
		help, _ := o.Help(c)
		if help == "" {
			continue
		}
		line := "      --"
		if o.Short != "" {
			line = "  -" + o.Short + ", --"
		}
		line += strings.Replace(strings.TrimSpace(o.Spelling(c)+" "+o.Value), " [", "[", 1)
		line = fmt.Sprintf("%-*s", helpColumn-1, line+" ")
		for word := range strings.FieldsSeq(help) {
			if len(line)+1+len(word) > helpWidth {
				b.WriteString(line + "\n")
				line = strings.Repeat(" ", helpColumn-1)
			}
			line += " " + word
		}
		b.WriteString(line + "\n")
	}
	return b.String()
}

// ErrUnhandled is the error of a command that has an option in the table but no code for it.
var ErrUnhandled = errors.New("the option is not implemented")
