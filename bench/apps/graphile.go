package main

import (
	"net/http"
	"os/exec"
)

// graphile is the service in sources/graphile. Its worker uses LISTEN and SKIP LOCKED.
var graphile = application{
	name: "graphile", title: "graphile-worker (node-postgres)",
	source: source{"graphile", [][]string{npmInstall}},
	command: func(in instance) *exec.Cmd {
		return newCommand(in.dir, []string{"DATABASE_URL=" + in.databaseURL("postgres"), "PORT=" + in.port}, "node", "app.js")
	},
	probe: "/",
	scenario: func(b *browser, _ int, _ string) {
		b.expect("the job finds the row that was committed with it", b.post("/", object{}), http.StatusOK, `"found":1`)
		b.getPages("/", "/", "/", "/", "/", "/")
	},
	repeat: 10,
}
