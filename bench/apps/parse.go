package main

import (
	"maps"
	"net/http"
	"net/url"
	"os/exec"
)

const (
	parseAppID = "suite"
	parsePosts = "/parse/classes/Post"
)

// parse is Parse Server, used through its REST API.
var parse = application{
	name: "parse", title: "Parse Server (node-postgres)",
	source: source{"parse", [][]string{npmInstall}},
	command: func(in instance) *exec.Cmd {
		return newCommand(in.dir, nil, "node", "node_modules/parse-server/bin/parse-server", "--appId", parseAppID, "--masterKey", "only-for-this-test",
			"--databaseURI", in.databaseURL("postgres"), "--host", "127.0.0.1", "--port", in.port, "--allowClientClassCreation", "true")
	},
	probe:   parsePosts + "?limit=1",
	headers: map[string]string{"X-Parse-Application-Id": parseAppID},
	// The first object creates the table.
	setUp: func(b *browser) {
		b.expect("create the class", b.post(parsePosts, object{"title": "first"}), http.StatusCreated)
	},
	scenario: runParseScenario,
	repeat:   2,
}

func runParseScenario(b *browser, _ int, id string) {
	r := b.post("/parse/users", object{"username": "user-" + id, "password": "password"})
	if !b.expect("sign up", r, http.StatusCreated) {
		return
	}
	b.headers = maps.Clone(b.headers)
	b.headers["X-Parse-Session-Token"] = r.field("sessionToken")
	if !b.expect("the new session is valid", b.get("/parse/users/me"), http.StatusOK, "user-"+id) {
		return
	}
	title := "post-" + id
	r = b.post(parsePosts, object{"title": title})
	if !b.expect("create a post", r, http.StatusCreated) {
		return
	}
	post := parsePosts + "/" + r.field("objectId")
	b.expect("the new post exists", b.get(post), http.StatusOK)
	b.expect("edit the post", b.sendJSON(http.MethodPut, post, object{"title": title + " final"}), http.StatusOK)
	b.expect("the post shows the edit", b.get(post), http.StatusOK, title+" final")
	search := parsePosts + "?where=" + url.QueryEscape(`{"title":"first"}`)
	for range 2 {
		b.getPages(post, parsePosts+"?limit=10&order=-createdAt", search, "/parse/users/me")
	}
}
