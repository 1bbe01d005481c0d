// Package jobflags gives a subcommand the flags of the table in package jobopt.
package jobflags

import (
	"errors"
	"fmt"
	"os"

	"github.com/spf13/pflag"

	"github.com/unum-os/unum/internal/job/jobopt"
)

// value is the flag of one option.
type value struct {
	option  *jobopt.Option
	command jobopt.Command
	set     func(o *jobopt.Option, text string) error
}

func (v value) String() string        { return "" }
func (v value) Set(text string) error { return v.set(v.option, text) }

func (v value) Type() string {
	if v.option.Value == "" {
		return "bool"
	}
	return v.option.Value
}

func define(fs *pflag.FlagSet, c jobopt.Command, set func(*jobopt.Option, string) error) {
	for i := range jobopt.Options {
		o := &jobopt.Options[i]
		help, has := o.Help(c)
		if !has {
			continue
		}
		if flag := fs.VarPF(value{o, c, set}, o.Spelling(c), o.Short, help); o.Value == "" {
			flag.NoOptDefVal, flag.DefValue = "true", "false"
		}
	}
	fs.SetNormalizeFunc(func(_ *pflag.FlagSet, name string) pflag.NormalizedName {
		if o := jobopt.Find(name); o != nil && o.Refusal(c) == nil {
			name = o.Spelling(c)
		}
		return pflag.NormalizedName(name)
	})
}

// Add defines a command's job options, and calls set for each use of one.
func Add(fs *pflag.FlagSet, c jobopt.Command, set func(jobopt.Value) error) {
	define(fs, c, func(o *jobopt.Option, text string) error {
		v, err := o.Parse(c, text)
		if err != nil {
			return err
		}
		if v.Warning != "" {
			fmt.Fprintln(os.Stderr, "unum: warning:", v.Warning)
		}
		return set(v)
	})
}

// Record defines a command's job options. It collects the name and the text of each use, for a command that parses
// them later.
func Record(fs *pflag.FlagSet, c jobopt.Command) *[][2]string {
	given := new([][2]string)
	define(fs, c, func(o *jobopt.Option, text string) error {
		*given = append(*given, [2]string{o.Name, text})
		return nil
	})
	return given
}

// Owns reports whether a flag is a job option.
func Owns(f *pflag.Flag) bool {
	_, ours := f.Value.(value)
	return ours
}

// Explain rewrites an error of the flag parser that concerns a job option. It returns nil for any other.
func Explain(fs *pflag.FlagSet, err error) (explained error) {
	if bad, ok := errors.AsType[*pflag.InvalidValueError](err); ok && Owns(bad.GetFlag()) {
		return fmt.Errorf("--%s %w", bad.GetFlag().Name, bad.Unwrap())
	}
	unknown, ok := errors.AsType[*pflag.NotExistError](err)
	if !ok {
		return nil
	}
	o := jobopt.Find(unknown.GetSpecifiedName())
	if unknown.GetSpecifiedShortnames() != "" {
		o = jobopt.FindShort(unknown.GetSpecifiedName())
	}
	fs.VisitAll(func(f *pflag.Flag) {
		if v, ours := f.Value.(value); ours && o != nil {
			explained = o.Refusal(v.command)
		}
	})
	return explained
}
