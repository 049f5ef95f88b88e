package config

import (
	"fmt"
	"slices"
)

// Console is the console section: the admin console's database name and who may use it.
type Console struct {
	Database string   `mapstructure:"database"`
	Users    []string `mapstructure:"users"`    // may run every command
	Watchers []string `mapstructure:"watchers"` // read-only users
}

// IsWatcher reports whether console.watchers contains the user or "*", which means every
// authenticated user.
func (c *Console) IsWatcher(user string) bool {
	return slices.Contains(c.Watchers, user) || slices.Contains(c.Watchers, "*")
}

func (c *Config) checkConsole(problems *Problems) {
	if c.Console.Database == "" {
		problems.add("console.database", "must not be empty; to disable the console, leave console.users and console.watchers empty")
	}
	for key, users := range map[string][]string{"console.users": c.Console.Users, "console.watchers": c.Console.Watchers} {
		for i, user := range users {
			if user == "" {
				problems.add(fmt.Sprintf("%s[%d]", key, i), "must not be empty")
			}
		}
	}
}
