# The three servers and the tool in one image. Build it in the root of the repository:
#   docker build -f deploy/Dockerfile -t ringraft:local .
# The C library of the base must be at least as new as that of the build.
ARG BUILD_IMAGE=rust:1.100-trixie
ARG BASE_IMAGE=debian:trixie-slim

FROM ${BUILD_IMAGE} AS build
WORKDIR /source
COPY . .
# For `--version`, since git's files are not copied: --build-arg RINGRAFT_COMMIT=$(git rev-parse --short=8 HEAD)
ARG RINGRAFT_COMMIT
# The caches keep the dependencies. Our own crates are always built: Cargo goes by the times of
# files, and would take an older copy of the repository for the one that it has built last.
RUN --mount=type=cache,target=/usr/local/cargo/registry,sharing=locked \
  --mount=type=cache,id=ringraft-target,target=/source/target,sharing=locked \
  find . -path ./target -prune -o -name '*.rs' -exec touch {} + \
  && cargo build --profile dist --locked \
    -p ringraft-cli -p ringraft-counter -p ringraft-zookeeper -p ringraft-nacos \
  && cd target/dist \
  && install -D -t /built/ ringraft ringraft-counter ringraft-zookeeper ringraft-nacos

FROM ${BASE_IMAGE}
COPY --from=build \
  /built/ringraft \
  /built/ringraft-counter \
  /built/ringraft-zookeeper \
  /built/ringraft-nacos \
  /usr/local/bin/
# A new named volume takes the owner of this folder.
RUN install -d -o 10001 -g 10001 /data
# Numbers, so that Kubernetes can tell that this is not root.
USER 10001:10001
# For a server with --metrics=0.0.0.0:9101.
HEALTHCHECK --interval=5s --timeout=4s --start-period=60s CMD ["ringraft", "probe", "127.0.0.1:9101"]
CMD ["ringraft", "--help"]
