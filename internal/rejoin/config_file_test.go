package rejoin

import (
	"cmp"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// Each scene has the server's directory "data" with initdb's files, another server's "other", and "etc".
func TestFindConfig(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	u := newUnattended(t, 0, nil)
	n := u.cluster.Nodes()[0]
	const (
		named   = "-D @/data -c config_file=@/etc/postgresql.conf"
		setsDir = "data_directory = '@/data'"
		inData  = "data data/postgresql.conf"
		fromEtc = "data etc/postgresql.conf"
		allEtc  = "etc etc/postgresql.conf"
		typo    = "work_mem = 64mb"
	)
	for name, c := range map[string]struct {
		options, env, etc, other, key string
		crashed, unattended           bool
		want, problem                 string // -D and config_file, or part of the error
	}{
		"never ran":                     {want: inData},
		"named file":                    {options: named, want: fromEtc},
		"named file with a typo":        {options: named, etc: typo, problem: "work_mem"},
		"named file is missing":         {options: "-D @/data -c config_file=@/none/a.conf", problem: "last ran with"},
		"named without -D":              {options: "-c config_file=@/etc/postgresql.conf", want: fromEtc},
		"named with a relative -D":      {options: "-D data -c config_file=@/etc/postgresql.conf", want: fromEtc},
		"relative file":                 {options: "-D data -c config_file=etc/postgresql.conf", env: "PWD=@", want: fromEtc},
		"relative file after reboot":    {options: "-D data -c config_file=etc/postgresql.conf", problem: "last ran with"},
		"relative default file":         {options: "-D data -c config_file=data/postgresql.conf", want: inData},
		"-D is etc":                     {options: "-D @/etc", etc: setsDir, want: allEtc},
		"-D is etc, with a typo":        {options: "-D @/etc", etc: setsDir + "\n" + typo, problem: "work_mem"},
		"PGDATA is etc":                 {env: "PGDATA=@/etc", etc: setsDir, want: allEtc},
		"crash with invisible etc":      {options: "-D @/none", crashed: true, problem: "last ran with"},
		"crash before a move":           {options: "-D @/etc", etc: "data_directory = '@/other'", crashed: true, problem: "is the configuration of"},
		"key and -D etc":                {options: "-D @/etc", etc: setsDir, key: "@/etc/postgresql.conf", want: allEtc},
		"key and -D data":               {options: named, etc: setsDir, key: "@/etc/postgresql.conf", want: fromEtc},
		"only the key":                  {etc: setsDir, key: "@/etc/postgresql.conf", want: allEtc},
		"key without data_directory":    {key: "@/etc/postgresql.conf", want: fromEtc},
		"key of another server":         {key: "@/other/postgresql.conf", problem: "work_mem"},
		"copy":                          {options: "-D @/other", want: inData},
		"copy with a named file":        {options: "-D @/other -c config_file=@/etc/postgresql.conf", want: inData},
		"copy with -D etc":              {options: "-D @/etc", etc: "data_directory = '@/other'", want: inData},
		"copy from another host":        {options: "-D @/none -c config_file=@/none/a.conf", want: inData},
		"moved, with its files":         {options: "-D @/empty", want: inData},
		"moved, or etc is gone":         {options: "-D @/none", unattended: true, problem: "last ran with"},
		"moved, or etc is not mounted":  {options: "-D @/empty", unattended: true, problem: "last ran with"},
		"copy, for an agent":            {options: "-D @/other", other: "port = 1", unattended: true, want: inData},
		"-D is the former directory":    {options: "-D @/other", other: setsDir, want: "other other/postgresql.conf"},
		"the same, with the key":        {other: setsDir, key: "@/other/postgresql.conf", want: "other other/postgresql.conf"},
		"the same, with a typo":         {options: "-D @/other", unattended: true, problem: "work_mem"},
		"the same, for an operator":     {options: "-D @/other", other: setsDir + "\n" + typo, problem: "work_mem"},
		"the same, a missing include":   {options: "-D @/other", other: "include 'data.conf'", problem: "data.conf"},
		"the same, on the command line": {options: "-D @/other -c data_directory=@/data", problem: "work_mem"},
		"the same, after a crash":       {options: "-D @/other", crashed: true, problem: "work_mem"},
		"valid file of another server":  {other: "port = 1", key: "@/other/postgresql.conf", problem: "is the configuration of"},
		"etc lacks the file":            {options: "-D @/other/etc", problem: "last ran with"},
		"moved":                         {options: "-D @/none -c config_file=@/etc/postgresql.conf", want: fromEtc},
	} {
		root := mustValue(filepath.EvalSymlinks(mustValue(os.MkdirTemp(n.DataDir(), "scene"))))
		must(t, os.Chmod(root, 0o755))
		expand := strings.NewReplacer("@", root).Replace
		files := map[string]string{
			"data/PG_VERSION": "15", "data/postgresql.conf": "", "data/pg_hba.conf": "", "other/PG_VERSION": "15", "other/postgresql.conf": cmp.Or(c.other, typo),
			"etc/postgresql.conf": c.etc, "etc/pg_hba.conf": "", "other/pg_hba.conf": "", "other/etc/pg_hba.conf": "", "empty/lost+found/a": "",
			"data/postgresql.auto.conf": "",
		}
		if c.options != "" {
			files["data/postmaster.opts"] = `postgres "` + strings.ReplaceAll(c.options, " ", `" "`) + `"`
		}
		if c.crashed {
			files["data/postmaster.pid"] = "1\n@/data\n"
		}
		for name, text := range files {
			path := filepath.Join(root, name)
			must(t, os.MkdirAll(filepath.Dir(path), 0o755))
			must(t, os.WriteFile(path, []byte(expand(text)), 0o644))
		}
		r := u.newRejoin(n, n)
		r.Data, r.Config, r.Env = root+"/data", expand(c.key), strings.Fields(expand(c.env))
		r.Unattended = c.unattended
		h, err := r.locateServer(soon(t))
		if got := strings.ReplaceAll(h.startDir+" "+h.config, root+"/", ""); err == nil && got != c.want || err != nil && (c.problem == "" || !strings.Contains(err.Error(), c.problem)) {
			t.Errorf("%s: got %q and error %v, want %q", name, got, err, cmp.Or(c.want, c.problem))
		}
	}
}

func TestConfigThatARebootWouldLoseIsReported(t *testing.T) {
	t.Parallel()
	u := newUnattended(t, 0, nil)
	n := u.cluster.Nodes()[0]
	etc := n.DataDir() + "/etc"
	must(t, os.Mkdir(etc, 0o755))
	must(t, os.WriteFile(etc+"/postgresql.conf", []byte("data_directory = '"+n.DataDir()+"'"), 0o644))
	must(t, os.WriteFile(etc+"/pg_hba.conf", nil, 0o644))
	for _, c := range []struct {
		options, variable string
		fails             bool
	}{
		{` "-D" "` + etc + `"`, "", false},
		{"", n.DataDir(), false},
		{"", etc, true},
		{` "--config-file=` + etc + `/postgresql.conf"`, etc, false},
		{` "--config-file=` + etc + `/postgresql.conf"`, n.DataDir(), true},
	} {
		must(t, n.WriteFile("postmaster.opts", []byte("postgres"+c.options)))
		r := u.newRejoin(n, n)
		r.Env = []string{"PGDATA=" + c.variable}
		if err := r.CheckKeepsConfig(soon(t)); (err != nil) != c.fails || c.fails && !strings.Contains(err.Error(), "after a reboot") {
			t.Errorf("%+v: %v", c, err)
		}
	}
}
