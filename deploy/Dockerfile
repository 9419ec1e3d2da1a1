# The three servers and the tool in one image. Build it in the root of the repository:
#   docker build -f deploy/Dockerfile -t ringraft:local .
FROM rust:1-trixie AS build
WORKDIR /source
COPY . .
# For `--version`, since git's files are not copied: --build-arg RINGRAFT_COMMIT=$(git rev-parse --short=8 HEAD)
ARG RINGRAFT_COMMIT
RUN cargo build --release --locked --workspace --bins

FROM debian:trixie-slim
COPY --from=build \
  /source/target/release/ringraft \
  /source/target/release/ringraft-counter \
  /source/target/release/ringraft-zookeeper \
  /source/target/release/ringraft-nacos \
  /usr/local/bin/
# A new named volume takes the owner of this folder.
RUN install -d -o 10001 -g 10001 /data
# Numbers, so that Kubernetes can tell that this is not root.
USER 10001:10001
# For a server with --metrics=0.0.0.0:9101.
HEALTHCHECK --interval=5s --timeout=4s --start-period=60s CMD ["ringraft", "probe", "127.0.0.1:9101"]
CMD ["ringraft", "--help"]
