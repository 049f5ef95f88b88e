// Package browser tests the proxy's web UI in Chromium. Run it with make page.
package browser
