package main

import (
	"context"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
)

// newWagtailApp is Wagtail's project template under gunicorn with four workers. Django opens
// a database connection for each request.
func newWagtailApp(atomicRequests bool) application {
	app := application{
		name: "wagtail", title: "Wagtail (Django, psycopg)",
		source:   source{"wagtail", [][]string{createVenv, pipInstall, {"venv/bin/wagtail", "start", "mysite"}}},
		migrate:  migrateWagtail,
		probe:    "/",
		scenario: runWagtailScenario,
		repeat:   1,
	}
	if atomicRequests {
		app.name, app.title = "wagtail-atomic", "Wagtail with ATOMIC_REQUESTS"
	}
	app.command = func(in instance) *exec.Cmd {
		return newCommand(in.dir, wagtailEnv(in, atomicRequests), python, "-m", "gunicorn", "--chdir", "mysite",
			"--preload", "--timeout", "120", "--workers", "4", "--bind", "127.0.0.1:"+in.port, "mysite.wsgi")
	}
	return app
}

// wagtailSettings select the database and turn off what needs the network or only takes time.
const wagtailSettings = `import os
from .base import *
DEBUG, SECRET_KEY, ALLOWED_HOSTS = False, "only-for-this-test", ["127.0.0.1"]
WAGTAIL_ENABLE_UPDATE_CHECK, WAGTAIL_GRAVATAR_PROVIDER_URL = False, None
PASSWORD_HASHERS = ["django.contrib.auth.hashers.MD5PasswordHasher"]
STORAGES["staticfiles"]["BACKEND"] = "django.contrib.staticfiles.storage.StaticFilesStorage"
if "django.contrib.postgres" not in INSTALLED_APPS:
    INSTALLED_APPS.append("django.contrib.postgres")
EMAIL_BACKEND = "django.core.mail.backends.dummy.EmailBackend"
LOGGING = {"version": 1, "handlers": {"stderr": {"class": "logging.StreamHandler"}}, "root": {"handlers": ["stderr"], "level": "ERROR"}}
DATABASES = {"default": {
    "ENGINE": "django.db.backends.postgresql", "HOST": "127.0.0.1", "PORT": os.environ["DB_PORT"],
    "NAME": os.environ["DB_NAME"], "USER": os.environ["DB_USER"], "ATOMIC_REQUESTS": os.environ["ATOMIC_REQUESTS"] == "true",
}}
`

func wagtailEnv(in instance, atomicRequests bool) []string {
	return []string{
		"DJANGO_SETTINGS_MODULE=mysite.settings.suite", "DB_PORT=" + in.dbPort, "DB_NAME=" + in.database, "DB_USER=" + role,
		fmt.Sprint("ATOMIC_REQUESTS=", atomicRequests),
	}
}

const wagtailAccounts = 8

func migrateWagtail(ctx context.Context, in instance) error {
	if err := os.WriteFile(filepath.Join(in.dir, "mysite/mysite/settings/suite.py"), []byte(wagtailSettings), 0o644); err != nil {
		return err
	}
	createAccounts := fmt.Sprintf("for n in range(%d): User.objects.create_superuser(f'user{n}', '', 'password')", wagtailAccounts)
	for _, args := range [][]string{{"migrate", "-v0"}, {"shell", "-v0", "-c", "from django.contrib.auth.models import User\n" + createAccounts}} {
		if err := runCommand(ctx, newCommand(in.dir, wagtailEnv(in, false), append([]string{python, "mysite/manage.py"}, args...)...)); err != nil {
			return err
		}
	}
	return nil
}

// wagtailPageTree serializes the creation of pages. Two pages that are created at once
// collide in Wagtail's page tree, also on a direct connection.
var wagtailPageTree sync.Mutex

func runWagtailScenario(b *browser, user int, id string) {
	// A user whose login is lost tries again.
	for attempt := 1; !logInToWagtail(b, user); attempt++ {
		if attempt == 10 {
			return
		}
		b = b.withoutCookies()
	}
	slug := "page-" + id
	page := func(title string) url.Values {
		return url.Values{"title": {title}, "slug": {slug}, "comments-TOTAL_FORMS": {"0"}, "comments-INITIAL_FORMS": {"0"}}
	}
	wagtailPageTree.Lock()
	r := postDjangoForm(b, "/admin/pages/add/home/homepage/3/", page(slug))
	wagtailPageTree.Unlock()
	if b.check("save a draft", r, r.status == http.StatusFound && strings.Contains(r.location, "/edit/")) {
		editor := r.location
		b.expect("the draft's editor opens after the redirect", b.get(editor), http.StatusOK)
		form := page(slug + " final")
		form.Set("action-publish", "1")
		b.expect("publish", postDjangoForm(b, editor, form), http.StatusFound)
		b.expect("a visitor sees the published page", b.withoutCookies().get("/"+slug+"/"), http.StatusOK, slug+" final")
	}
	r = postDjangoForm(b, "/django-admin/auth/group/add/", url.Values{"name": {slug}, "_continue": {"1"}})
	if b.expect("add a group in Django's admin", r, http.StatusFound) {
		b.expect("the new group exists after the redirect", b.get(r.location), http.StatusOK)
	}
	b.getPages("/", "/"+slug+"/", "/search/?query=page", "/admin/pages/3/", "/django-admin/auth/user/", "/", "/"+slug+"/", "/django-admin/auth/group/")
}

func logInToWagtail(b *browser, user int) bool {
	b.get("/admin/login/") // sets the CSRF cookie
	r := postDjangoForm(b, "/admin/login/", url.Values{"username": {fmt.Sprint("user", user%wagtailAccounts)}, "password": {"password"}})
	b.expect("log in", r, http.StatusFound)
	return b.expect("the user is logged in after the redirect", b.get("/admin/"), http.StatusOK)
}

func postDjangoForm(b *browser, path string, form url.Values) response {
	form.Set("csrfmiddlewaretoken", b.cookie("csrftoken"))
	return b.postForm(path, form)
}
