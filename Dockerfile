# An image with only the static lsnproxy binary. It has no shell or package manager and does not
# run as root.
#
#   make image
#   docker run -p 6432:6432 -p 9432:9432 lsnproxy serve --node db1:5432 --node db2:5432
#
# There is no HEALTHCHECK, because the HTTP port depends on the configuration. Probe GET /healthz
# and /readyz from outside, by default on port 9432.
FROM golang:1.27-bookworm AS build
WORKDIR /src
COPY go.mod go.sum ./
RUN go mod download
COPY . .
ARG VERSION=
RUN CGO_ENABLED=0 go build -trimpath -ldflags "-s -w -X main.version=$VERSION -X main.defaultHost=0.0.0.0" -o /lsnproxy ./cmd/lsnproxy \
	&& mkdir -m 700 /state

FROM scratch
ARG VERSION=
LABEL org.opencontainers.image.title=lsnproxy \
	org.opencontainers.image.description="PostgreSQL connection pooler with read/write splitting" \
	org.opencontainers.image.source=https://github.com/lsnproxy/lsnproxy \
	org.opencontainers.image.licenses=Apache-2.0 \
	org.opencontainers.image.version=$VERSION
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/ca-certificates.crt
COPY --from=build /lsnproxy /lsnproxy
COPY --from=build --chown=65532:65532 /state /var/lib/lsnproxy
# For cluster.data and monitor.memory.
VOLUME /var/lib/lsnproxy
USER 65532:65532
EXPOSE 6432 9432
ENTRYPOINT ["/lsnproxy"]
CMD ["serve", "/etc/lsnproxy/lsnproxy.yaml"]
