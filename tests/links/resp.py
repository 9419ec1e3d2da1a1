"""The client of the counter server for the tests of links, and for the soak."""

import socket


class Client:
    """An error is a reply that begins with `-`."""

    def __init__(self, connection: socket.socket) -> None:
        with connection:
            self.stream = connection.makefile("rwb")

    def send(self, *words: str) -> None:
        request = f"*{len(words)}\r\n" + "".join(f"${len(word)}\r\n{word}\r\n" for word in words)
        self.stream.write(request.encode())
        self.stream.flush()

    def receive(self) -> str:
        line = self.stream.readline().decode().strip() or "-closed"
        if line[0] == "$" and line != "$-1":
            return self.stream.read(int(line[1:]) + 2).decode().strip()
        return line.lstrip("+:")

    def ask(self, *words: str) -> str:
        self.send(*words)
        return self.receive()
