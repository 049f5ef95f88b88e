package main

import (
	"fmt"
	"math/rand/v2"
	"net/http"
	"os/exec"
)

// spring is the service in sources/spring. It has one table.
var spring = application{
	name: "spring", title: "Spring Boot (Hibernate, pgjdbc)",
	source: source{"spring", [][]string{
		{"mvn", "--quiet", "--batch-mode", "-Dmaven.repo.local=repository", "-DskipTests", "package"},
		{"java", "-Djarmode=tools", "-jar", "target/shop-1.jar", "extract", "--destination", "app"},
	}},
	command: func(in instance) *exec.Cmd {
		return newCommand(in.dir, nil, "java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Xmx400m", "-jar", "app/shop-1.jar",
			"--server.address=127.0.0.1", "--server.port="+in.port, "--spring.jpa.hibernate.ddl-auto=update",
			"--spring.datasource.url=jdbc:postgresql://127.0.0.1:"+in.dbPort+"/"+in.database, "--spring.datasource.username="+role)
	},
	probe:    "/total",
	scenario: runSpringScenario,
	repeat:   10,
}

func runSpringScenario(b *browser, _ int, id string) {
	name := "item-" + id
	r := b.post("/items", object{"name": name})
	if !b.expect("create an item", r, http.StatusCreated) {
		return
	}
	item, search := r.location, "/search?name="+name
	if rand.IntN(2) == 0 {
		b.expect("a read-only transaction finds the new item", b.get(item), http.StatusOK)
	} else {
		b.expect("a query outside a transaction finds the new item", b.get(search), http.StatusOK, name)
	}
	for stock := 1; stock <= 2; stock++ {
		b.expect("restock, with optimistic locking", b.post(item+"/restock", object{}), http.StatusOK, fmt.Sprint(`"stock":`, stock))
	}
	b.getPages(item, "/items", "/total", search, item, "/items", item, "/search?name=x")
}
