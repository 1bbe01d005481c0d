package slurm

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/user"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/api"
)

// accountsKey is the cluster setting that holds the accounts, as JSON.
const accountsKey = "settings/accounts"

// maxAccountName bounds the bytes of the name of an account or a user.
const maxAccountName = 64

// accounts maps each account to its users, in order. The queue accepts any account; workflow tools check theirs here.
type accounts map[string][]string

// association is a row of sacctmgr or sshare. Either part can be empty.
type association struct{ account, user string }

func associated(names, header string, width int, text func(association) string) field[association] {
	return field[association]{names: names, header: header, width: width, text: text, free: true}
}

// unset is a field for something that an association cannot have. Slurm leaves it empty too while it is not set.
func unset(names string, width int) field[association] {
	header, _, _ := strings.Cut(names, " ")
	return associated(names, header, width, func(association) string { return "" })
}

var associationFields = fields[association]{
	associated("Account Acct", "Account", 10, func(a association) string { return a.account }),
	associated("Cluster", "Cluster", 10, func(association) string { return cluster }),
	associated("User", "User", 10, func(a association) string { return a.user }),
	associated("QOS QOSLevel", "QOS", 20, func(association) string { return defaultQOS }),
	unset("Partition", 10), unset("DefaultAccount", 10), unset("DefaultQOS DefQOS", 9),
}

var qosFields = fields[association]{
	associated("Name", "Name", 10, func(association) string { return defaultQOS }),
	unset("MaxWall", 11), unset("MaxTRES", 13), unset("MaxTRESPU MaxTRESPerUser", 13), unset("MaxJobsPU MaxJobsPerUser", 9),
}

const sacctmgrCommands = "show associations|users|accounts|clusters|qos [NAME] [user=LIST] [account=LIST] [format=LIST],\n" +
	"add account NAME, add user NAME account=LIST, delete account NAME, delete user NAME [account=LIST]"

var tableOptions = []option{
	{"noheader", 'n', "", "omit the header"},
	{"parsable", 'p', "", "end each field with |"},
	{"parsable2", 'P', "", "separate the fields with |"},
}

var sacctmgrOptions = append([]option{
	{"associations", 's', "", "one line for each account of a user"},
	{"immediate", 'i', "", "do not ask for confirmation, which is the default"},
	{"quiet", 'Q', "", "print only errors, which is the default"},
}, tableOptions...)

var sshareOptions = append([]option{
	{"accounts", 'A', "LIST", "only these accounts"},
	{"all", 'a', "", "all users"},
	{"format", 'o', "LIST", "the fields, such as Account%30,User"},
	{"users", 'u', "LIST", "these users instead of you"},
	{"Users", 'U', "", "omit the lines of the accounts themselves"},
}, tableOptions...)

// selection is what follows the entity in a command of sacctmgr.
type selection struct {
	users, accounts, qos []string // nil: all
	format               string
	withAssoc            bool
}

func (s selection) admits(a association) bool {
	return (s.users == nil || slices.Contains(s.users, a.user)) && (s.accounts == nil || slices.Contains(s.accounts, a.account))
}

func parseSelection(entity string, words []string) (s selection, err error) {
	for _, word := range words {
		key, value, ok := strings.Cut(word, "=")
		if key = strings.ToLower(key); !ok && key != "where" && key != "withassoc" {
			key, value = "name", word
		}
		if key == "name" || key == "names" {
			key = strings.Replace(entity, "associations", "user", 1)
		}
		switch key = strings.TrimSuffix(key, "s"); {
		case key == "where":
		case key == "withassoc":
			s.withAssoc = true
		case len(commaList(value)) == 0: // as from an unset variable, which must not select everything
			return s, fmt.Errorf("%q names no %s", word, key)
		case key == "format":
			s.format = value
		case key == "user":
			s.users = append(s.users, commaList(value)...)
		case key == "account":
			s.accounts = append(s.accounts, commaList(strings.ToLower(value))...) // as in Slurm
		case key == "qo":
			s.qos = append(s.qos, commaList(value)...)
		case key != "cluster": // there is only one, whatever its users call it
			return s, fmt.Errorf("unsupported condition %q", word)
		}
	}
	return s, nil
}

func sacctmgr(ctx context.Context, c *call) error {
	usage := strings.ReplaceAll(sacctmgrCommands, "\n", " ")
	if len(c.operands) < 2 {
		return errors.New("incomplete command; the commands are " + usage)
	}
	verb := keyword(c.operands[0], "show", "list", "add", "create", "delete", "remove")
	entity := keyword(c.operands[1], "associations", "users", "accounts", "clusters", "qos")
	shows := verb == "show" || verb == "list"
	if verb == "" || entity == "" || !shows && entity != "users" && entity != "accounts" {
		return fmt.Errorf("unsupported command %q; the commands are %s\ntry: unum usage limit --help", strings.Join(c.operands[:2], " "), usage)
	}
	s, err := parseSelection(entity, c.operands[2:])
	if err != nil {
		return err
	}
	if shows {
		return c.showAccounts(ctx, entity, s)
	} else if s.qos != nil {
		return errors.New("an association has no QOS of its own")
	}
	return c.changeAccounts(ctx, func(all accounts) error {
		if verb == "add" || verb == "create" {
			return all.add(entity, s)
		}
		return all.remove(entity, s)
	})
}

// keyword returns the only choice that begins with word, in any case, or "".
func keyword(word string, choices ...string) (found string) {
	for _, choice := range choices {
		switch {
		case strings.EqualFold(choice, word):
			return choice
		case word == "" || !strings.HasPrefix(strings.ToLower(choice), strings.ToLower(word)):
		case found != "":
			found = "\x00"
		default:
			found = choice
		}
	}
	return strings.Trim(found, "\x00")
}

func (c *call) showAccounts(ctx context.Context, entity string, s selection) error {
	all, _, err := c.readAccounts(ctx)
	if err != nil {
		return err
	}
	known, format, rows := associationFields, "Cluster,Account,User,Partition,QOS", all.rows(s)
	whole := s.withAssoc || c.has("associations")
	switch entity {
	case "clusters":
		format, rows = "Cluster", []association{{}}
	case "qos":
		known, format, rows = qosFields, "Name", []association{{}}
	case "users":
		rows = slices.DeleteFunc(rows, func(a association) bool { return a.user == "" })
		slices.SortStableFunc(rows, func(a, b association) int { return strings.Compare(a.user, b.user) })
		if format = "User,Cluster,Account"; !whole {
			format, rows = "User", only(rows, func(a association) association { return association{user: a.user} })
		}
	case "accounts":
		if !whole {
			format, rows = "Account", only(rows, func(a association) association { return association{account: a.account} })
		}
	}
	if s.qos != nil && !slices.Contains(s.qos, defaultQOS) {
		rows = nil
	}
	if s.format != "" {
		format = s.format
	}
	return writeRuled(c, known, format, rows)
}

// only reduces each row to a part, and removes the repetitions.
func only(rows []association, part func(association) association) []association {
	for i := range rows {
		rows[i] = part(rows[i])
	}
	return slices.Compact(rows)
}

// rows returns the selected associations. That of an account itself precedes those of its users.
func (all accounts) rows(s selection) (rows []association) {
	for _, account := range slices.Sorted(maps.Keys(all)) {
		for _, user := range append([]string{""}, all[account]...) {
			if a := (association{account, user}); s.admits(a) {
				rows = append(rows, a)
			}
		}
	}
	return rows
}

func (all accounts) add(entity string, s selection) error {
	if s.accounts == nil || (entity == "users") != (s.users != nil) {
		return errors.New("want add account NAME, or add user NAME account=LIST")
	}
	for _, name := range slices.Concat(s.accounts, s.users) {
		if len(name) > maxAccountName || !utf8.ValidString(name) || strings.ContainsFunc(name, func(r rune) bool { return r == '|' || r == ' ' || !unicode.IsPrint(r) }) {
			return fmt.Errorf("invalid name %q: want at most %d bytes, without blanks or |", name, maxAccountName)
		}
	}
	for _, account := range s.accounts {
		users, exists := all[account]
		if !exists && entity == "users" {
			return fmt.Errorf("account %s does not exist\ntry: sacctmgr add account %[1]s", account)
		}
		users = append(users, s.users...)
		slices.Sort(users)
		all[account] = slices.Compact(users)
	}
	return nil
}

func (all accounts) remove(entity string, s selection) error {
	if (entity == "users") != (s.users != nil) || entity == "accounts" && s.accounts == nil {
		return errors.New("want delete account NAME, or delete user NAME [account=LIST]")
	}
	rows := all.rows(s)
	if len(rows) == 0 {
		return errors.New("nothing was deleted, because nothing matches")
	}
	for _, a := range rows {
		if entity == "accounts" {
			delete(all, a.account)
		} else {
			all[a.account] = slices.DeleteFunc(all[a.account], func(user string) bool { return user == a.user })
		}
	}
	return nil
}

// readAccounts also returns the revision of the setting, which is 0 if there is none.
func (c *call) readAccounts(ctx context.Context) (all accounts, revision uint64, err error) {
	var resp *api.GetResponse
	err = c.ask(ctx, func(ctx context.Context) (err error) {
		resp, err = c.client.Record.Get(ctx, &api.GetRequest{Key: accountsKey})
		return err
	})
	if errs.Has(err, errs.NotFound) && c.client != nil {
		return accounts{}, 0, nil
	} else if err != nil {
		return nil, 0, err
	}
	if json.Unmarshal(resp.Key.GetValue(), &all) != nil || all == nil {
		return nil, 0, fmt.Errorf("the setting %s is unusable\ntry: sudo unum record rm %[1]s", accountsKey)
	}
	return all, resp.Key.GetMod(), nil
}

// changeAccounts repeats a change if another came between its read and its write.
func (c *call) changeAccounts(ctx context.Context, change func(accounts) error) error {
	for {
		all, revision, err := c.readAccounts(ctx)
		if err == nil {
			err = change(all)
		}
		if err != nil {
			return err
		}
		value, _ := json.Marshal(all) // strings cannot fail
		err = c.ask(ctx, func(ctx context.Context) error {
			_, err := c.client.Record.Put(ctx, &api.PutRequest{Key: accountsKey, Value: value, Expect: &revision})
			return err
		})
		if !errs.Has(err, errs.Stale) && !errs.Has(err, errs.Exists) {
			return err
		}
	}
}

func sshare(ctx context.Context, c *call) error {
	var words []string
	for _, o := range c.options {
		if o.Name == "accounts" || o.Name == "users" || o.Name == "format" {
			words = append(words, o.Name+"="+o.Value)
		}
	}
	s, err := parseSelection("", append([]string{"format=Account%-20,User"}, words...))
	if err != nil {
		return err
	}
	if s.users == nil && !c.has("all") {
		s.users = []string{os.Getenv("USER")} // an account from a directory service is not in /etc/passwd
		if u, err := user.LookupId(number(os.Getuid())); err == nil {
			s.users[0] = u.Username
		}
	}
	if s.users != nil {
		s.users = append(s.users, "")
	}
	all, _, err := c.readAccounts(ctx)
	if err != nil {
		return err
	}
	rows := slices.DeleteFunc(all.rows(s), func(a association) bool { return a.user == "" && c.has("Users") })
	return writeRuled(c, associationFields, s.format, rows)
}
