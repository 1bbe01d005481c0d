package cli

import (
	"cmp"
	"errors"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cli/jobflags"
)

// strict has all commands from c on refuse in the same words what they do not
// know: verbs, arguments too few or too many, and a second value of a flag that takes one.
func strict(c *cobra.Command) {
	fits, verbs := c.Args, c.HasSubCommands() && !strings.HasPrefix(c.Use, c.Name()+" PATH") // any word may be a path
	takesJob := verbs && strings.HasPrefix(c.Use, c.Name()+" ID")                            // in the place of a verb
	c.Args = func(c *cobra.Command, args []string) error {
		switch {
		case verbs && !(takesJob && (len(args) == 0 || strings.Trim(args[0], "0123456789") == "")):
			return known(c, args)
		case fits == nil || fits(c, args) == nil:
			return nil
		}
		return unfit(c, args)
	}
	if verbs && !takesJob {
		if !c.Runnable() {
			c.RunE = func(c *cobra.Command, _ []string) error { return c.Help() }
		}
		c.DisableFlagsInUseLine = true
		c.Flags().SetInterspersed(false) // what follows an unknown verb is the verb's
	}
	c.Flags().VisitAll(takeOneValue)
	c.PersistentFlags().VisitAll(takeOneValue)
	for _, sub := range c.Commands() {
		strict(sub)
	}
}

// oneValue is the value of a flag that names one thing. The parser alone would keep the last of several, and the command
// would silently skip the others.
type oneValue struct {
	pflag.Value
	flag *pflag.Flag
}

var errSecondValue = errors.New("takes only one value")

func (v oneValue) Set(text string) error {
	if v.flag.Changed && text != v.String() {
		return errSecondValue
	}
	return v.Value.Set(text)
}

func takeOneValue(f *pflag.Flag) {
	if f.Value.Type() == "string" {
		f.Value = oneValue{f.Value, f}
	}
}

// refuse is the error of a command that is typed wrong.
func refuse(c *cobra.Command, format string, args ...any) *errs.Error {
	_, verbs, _ := strings.Cut(c.CommandPath(), " ")
	return errs.E(errs.Invalid, verbs, "", format, args...).WithRemedy("%s --help", c.CommandPath())
}

// meant has the commands for words that people try as verbs.
var meant = map[string]string{
	"snapshot": "unum volume snapshot", "snapshots": "unum volume snapshots", "backup": "unum volume send", "quota": "unum volume quota",
	"move": "unum migrate", "cordon": "unum drain", "uncordon": "unum undrain",
	"pull": "unum image pull", "exec": "unum service exec", "restart": "unum service update", "stop": "unum app stop",
	"compose down": "unum app remove", "compose stop": "unum app stop", "compose ps": "unum app list", "compose logs": "unum app logs",
	"compose exec": "unum service exec",
}

// known refuses a verb that c does not have, and names those that are like it.
func known(c *cobra.Command, args []string) error {
	if len(args) == 0 {
		return nil
	}
	if line := cmp.Or(meant[strings.Join(args[:min(2, len(args))], " ")], meant[args[0]]); strings.HasPrefix(line, c.CommandPath()+" ") {
		verbs, _, _ := strings.Cut(line, " --")
		return refuse(c, "unknown subcommand %q: did you mean %s?", args[0], line).WithRemedy("%s --help", verbs)
	}
	c.SuggestionsMinimumDistance = 2 // letters, at most
	if like := c.SuggestionsFor(args[0]); len(like) > 0 {
		return refuse(c, "unknown subcommand %q: did you mean %s?", args[0], strings.Join(like, " or "))
	}
	return refuse(c, "unknown subcommand %q", args[0])
}

// unfit says what c takes, by its usage line and its first example.
func unfit(c *cobra.Command, args []string) error {
	if f := c.Flags().Lookup("compress"); f != nil && f.Changed && len(args) > 1 { // the parser takes "off" for an argument
		return refuse(c, "want one volume, and no word after --compress: --compress turns it on, --compress=false off")
	}
	_, want, takes := strings.Cut(c.Use, " ")
	if !takes {
		return refuse(c, "want no argument, got %q", strings.Join(args, " "))
	}
	example, _, _ := strings.Cut(strings.TrimSpace(c.Example), "\n")
	example, _, _ = strings.Cut(example, "  #")
	return refuse(c, "want %s, as in %s", want, example)
}

// wanted says what flags of a type take, where the parser's own words are a
// programmer's.
var wanted = map[string]string{
	"float64": "a number",
	"bool":    "true or false", "duration": "a time with its unit, as in 90s or 2h", "int": "a whole number",
	"uint":   "a whole number, 0 or more",
	"uint16": "a whole number from 0 to 65535",
	"uint32": "a whole number from 0 to 4294967295", "uint64": "a whole number, 0 or more", "uintSlice": "whole numbers, as in 27,100",
}

// insteadOfFlag has the commands for flags that people know from other tools, by command and flag.
var insteadOfFlag = map[[2]string]string{
	{"unum apply", "f"}:                 "unum apply FILE",
	{"unum apply", "file"}:              "unum apply FILE",
	{"unum service update", "replicas"}: "unum service scale NAME REPLICAS",
}

// plainSwitch is a boolean flag's value without the method by which pflag appends "[=true|false]" to its name in the help.
type plainSwitch struct{ pflag.Value }

// showSwitchesPlainly prepares a command's flags for its help.
func showSwitchesPlainly(c *cobra.Command) {
	for _, flags := range []*pflag.FlagSet{c.LocalFlags(), c.InheritedFlags()} {
		flags.VisitAll(func(f *pflag.Flag) {
			if f.Value.Type() == "bool" {
				f.Value = plainSwitch{f.Value}
			}
		})
	}
}

// misset says what is wrong with a flag.
func misset(c *cobra.Command, err error) error {
	if unknown, ok := errors.AsType[*pflag.NotExistError](err); ok {
		if line := insteadOfFlag[[2]string{c.CommandPath(), unknown.GetSpecifiedName()}]; line != "" {
			return refuse(c, "%w", err).WithRemedy("%s", line)
		}
	}
	if explained := jobflags.Explain(c.Flags(), err); explained != nil {
		return refuse(c, "%w", explained)
	}
	var bad *pflag.InvalidValueError
	if errors.As(err, &bad) {
		if f := bad.GetFlag(); errors.Is(err, errSecondValue) {
			return refuse(c, "--%s %w, but got %q and %q", f.Name, errSecondValue, f.Value, bad.GetValue())
		}
		if want := wanted[bad.GetFlag().Value.Type()]; want != "" {
			return refuse(c, "--%s %q: want %s", bad.GetFlag().Name, bad.GetValue(), want)
		}
	}
	return refuse(c, "%w", err)
}
