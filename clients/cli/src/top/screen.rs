//! The state of the user interface, and how each key changes it. This file does no I/O.

use ratatui::crossterm::event::{KeyCode, KeyEvent, KeyModifiers};

use super::grant::Grant;
use super::log::Entry;
use super::subject::Subject;
use super::table::Table;
use super::tables::{holds, incidents, open_lock, queues};
use super::view::{LockId, View};

/// The most tables with selectable rows that a page has.
const MAX_TABLES: usize = 3;

/// How many rows Page Up and Page Down move the cursor.
const PAGE_STEP: usize = 10;

/// What the caller must do after a key.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Action {
    Nothing,
    Quit,
    /// Ctrl-C.
    Interrupt,
    /// Ctrl-Z.
    Suspend,
    /// The page has changed. If it shows a lock, each poll must also fetch that lock.
    Open(Option<LockId>),
    Revoke(Grant),
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Screen {
    main_page: Page,
    /// A stack of the pages that cover the main page. Enter pushes one, and Esc pops it.
    opened_pages: Vec<Page>,
    /// The grant that is revoked if the next key is `y`.
    pub(crate) grant_to_confirm: Option<Grant>,
    /// Shown in the footer until the next key.
    pub(crate) message: Option<String>,
}

impl Screen {
    /// The visible page.
    pub(crate) fn page(&self) -> &Page {
        self.opened_pages.last().unwrap_or(&self.main_page)
    }

    fn page_mut(&mut self) -> &mut Page {
        self.opened_pages.last_mut().unwrap_or(&mut self.main_page)
    }

    /// Handles a key.
    pub(crate) fn press(&mut self, key: KeyEvent, view: &View) -> Action {
        if key.modifiers.contains(KeyModifiers::CONTROL) {
            return match key.code {
                KeyCode::Char('c') => Action::Interrupt,
                KeyCode::Char('z') => Action::Suspend,
                _ => Action::Nothing,
            };
        }

        self.message = None;

        if let Some(grant) = self.grant_to_confirm.take() {
            let is_yes = matches!(key.code, KeyCode::Char('y' | 'Y'));
            return if is_yes { Action::Revoke(grant) } else { Action::Nothing };
        }

        match (key.code, &self.page().kind) {
            (KeyCode::Char('q'), _) => Action::Quit,
            (KeyCode::Esc | KeyCode::Backspace | KeyCode::Left, _) => self.close_page(),
            (KeyCode::Enter, PageKind::Entry { entry, .. }) => {
                let lock = LockId::of_entry(entry);
                self.open_page(PageKind::Lock(lock))
            }
            (code, _) => self.press_in_table(code, view),
        }
    }

    fn press_in_table(&mut self, code: KeyCode, view: &View) -> Action {
        let page = self.page_mut();
        let tables = page.tables(view);
        let Some(table) = tables.get(page.focus) else { return Action::Nothing };

        let row = page.selected_row(page.focus, table).unwrap_or(0);

        match code {
            KeyCode::Up | KeyCode::Char('k') => page.select(table, row.saturating_sub(1)),
            KeyCode::Down | KeyCode::Char('j') => page.select(table, row + 1),
            KeyCode::PageUp => page.select(table, row.saturating_sub(PAGE_STEP)),
            KeyCode::PageDown => page.select(table, row + PAGE_STEP),
            KeyCode::Home => page.select(table, 0),
            KeyCode::End => page.select(table, usize::MAX),

            KeyCode::Tab => page.focus = (page.focus + 1) % tables.len(),
            KeyCode::BackTab => page.focus = (page.focus + tables.len() - 1) % tables.len(),
            KeyCode::Char('s') => page.sort_indexes[page.focus] += 1,

            KeyCode::Enter | KeyCode::Right => return self.open_subject(subject_at(table, row)),
            KeyCode::Char('b') => self.ask_to_revoke(subject_at(table, row)),
            _ => {}
        }

        Action::Nothing
    }

    fn ask_to_revoke(&mut self, subject: Subject) {
        match subject {
            Subject::Grant { grant, .. } => self.grant_to_confirm = Some(grant),
            _ => self.message = Some("b takes an open lock away from the chosen holder".to_owned()),
        }
    }

    fn open_subject(&mut self, subject: Subject) -> Action {
        match subject {
            Subject::Lock { id, .. } => self.open_page(PageKind::Lock(id)),
            Subject::Entry { node, entry } => self.open_page(PageKind::Entry { node, entry }),
            Subject::Grant { .. } | Subject::Nothing => Action::Nothing,
        }
    }

    fn open_page(&mut self, kind: PageKind) -> Action {
        self.opened_pages.push(Page { kind, ..Page::default() });
        Action::Open(self.visible_lock())
    }

    fn close_page(&mut self) -> Action {
        self.opened_pages.pop();
        Action::Open(self.visible_lock())
    }

    fn visible_lock(&self) -> Option<LockId> {
        match &self.page().kind {
            PageKind::Lock(id) => Some(id.clone()),
            _ => None,
        }
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Page {
    pub(crate) kind: PageKind,
    /// The index of the table that gets the keys.
    pub(crate) focus: usize,
    cursors: [Cursor; MAX_TABLES],
    /// How often `s` was pressed in each table. A table with a fixed order ignores it.
    sort_indexes: [usize; MAX_TABLES],
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) enum PageKind {
    /// The main page.
    #[default]
    Servers,
    Lock(LockId),
    /// A log entry of the node with this index.
    Entry {
        node: usize,
        entry: Entry,
    },
}

/// The selected row. The cursor follows its subject when the rows move, and falls back to `row` if the subject is gone.
#[derive(Clone, Debug, Default)]
struct Cursor {
    row: usize,
    subject: Subject,
}

impl Page {
    /// The tables in which a row can be selected, in the order in which Tab visits them.
    pub(crate) fn tables(&self, view: &View) -> Vec<Table<Subject>> {
        match &self.kind {
            PageKind::Servers => {
                let [queues_order, holds_order, _] = self.sort_indexes;
                vec![
                    queues::table(view, queues_order),
                    holds::table(view, holds_order),
                    incidents::table(view),
                ]
            }
            PageKind::Lock(id) => match view.details_of(id) {
                Some(lock) => vec![open_lock::holders(lock), open_lock::waiters(lock)],
                None => Vec::new(),
            },
            PageKind::Entry { .. } => Vec::new(),
        }
    }

    /// `None` if the table has no rows.
    pub(crate) fn selected_row(&self, table_index: usize, table: &Table<Subject>) -> Option<usize> {
        let cursor = &self.cursors[table_index];
        let last_row = table.rows.len().checked_sub(1)?;
        let row_of_subject = table.rows.iter().position(|row| row.subject.is_same(&cursor.subject));

        Some(row_of_subject.unwrap_or(cursor.row).min(last_row))
    }

    /// Moves the cursor of the table that has the focus, at most to its last row.
    fn select(&mut self, table: &Table<Subject>, row: usize) {
        let row = row.min(table.rows.len().saturating_sub(1));

        self.cursors[self.focus] = Cursor { row, subject: subject_at(table, row) };
    }
}

fn subject_at(table: &Table<Subject>, row: usize) -> Subject {
    table.rows.get(row).map_or(Subject::Nothing, |row| row.subject.clone())
}
