# The counter server as a static binary in an empty image. Build it in the root of the repository:
#   docker build -f services/counter/package/Dockerfile -t counter .
FROM rust:1-alpine AS build
RUN apk add --no-cache build-base cmake perl
WORKDIR /source
COPY . .
RUN cargo build --release --locked --example counter --package ringraft \
 && cargo build --release --locked --package ringraft-cli

FROM scratch
COPY --from=build /source/target/release/examples/counter /source/target/release/ringraft /
VOLUME /data
EXPOSE 7100 6379
# Docker's default seccomp profile forbids io_uring, and a thread flushes instead, which costs some microseconds for
# each batch. To allow it: --security-opt seccomp=profile.json, with io_uring_setup, io_uring_enter and
# io_uring_register in the profile.
ENTRYPOINT ["/counter", "serve", "--data", "/data"]
